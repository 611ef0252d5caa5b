// Keeps one row at its place in the window, while alerts and rows above it come, go and grow.

/** `top` counts from the top of the page. @type {{ row: Element, main: HTMLElement, top: number } | undefined} */
let anchored;
/** The empty space above the page that makes up for lost content, in pixels. */
let gap = 0;
const observer = new MutationObserver(restore);

/** @param {Element} row */
const topOf = (row) => row.getBoundingClientRect().top + scrollY;

/** @param {Element} row */
export function anchor(row) {
  const main = row.closest("main");
  if (!main) return;
  anchored = { row, main, top: topOf(row) };
  // Otherwise the browser scrolls too: for its own anchor, and when the page gets shorter.
  main.style.overflowAnchor = "none";
  main.style.minHeight = `${main.offsetHeight}px`;
  observer.observe(main, { subtree: true, childList: true, attributeFilter: ["hidden", "class"] });
}

/** @param {Element} row is ignored unless it is the anchored one */
export function release(row) {
  if (anchored?.row !== row) return;
  observer.disconnect();
  anchored.main.style.cssText = "";
  anchored = undefined;
  gap = 0;
}

function restore() {
  if (!anchored) return;
  const { row, main, top } = anchored;
  if (!row.isConnected) return release(row);
  const shift = topOf(row) - top;
  if (Math.abs(shift) < 1) return;
  const wanted = scrollY - gap + shift;
  gap = Math.max(0, -wanted);
  main.style.marginTop = `${gap}px`;
  main.style.minHeight = `${Math.max(main.offsetHeight, wanted + innerHeight)}px`;
  scrollTo(scrollX, Math.max(0, wanted));
  anchored.top = topOf(row);
}
