"""Checks that each link, anchor and picture of a built site exists: check_links.py FOLDER

The tests of the manual check the Markdown by GitHub's rules. mdBook has its own rules for anchors.
Links to other sites are not followed.
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, path):
        super().__init__()
        self.anchors = set()
        self.links = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src") and value:
                self.links.append(value)


def fault_of(link, source, site, pages):
    """Returns what is wrong with a link on the page `source`, or None."""
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return None
    target = (source.parent / unquote(url.path)).resolve() if url.path else source
    if not target.is_relative_to(site):
        return "leaves the site"
    if not target.is_file():
        return "no such file"
    anchors = pages[target].anchors if target in pages else set()
    if url.fragment and unquote(url.fragment) not in anchors:
        return "no such anchor"
    return None


def main():
    site = Path(sys.argv[1]).resolve()
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    if not pages:
        sys.exit(f"{site} has no pages")
    broken = 0
    for source, page in pages.items():
        for link in page.links:
            if fault := fault_of(link, source, site, pages):
                print(f"{source.relative_to(site)}: {link}: {fault}")
                broken += 1
    print(f"{len(pages)} pages, {broken} broken links")
    sys.exit(1 if broken else 0)


if __name__ == "__main__":
    main()
