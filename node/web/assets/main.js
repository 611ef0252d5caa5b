// The start of the console: the login form, or the shell for a login that still holds.

import * as api from "./api.js";
import { element, field, form, notice } from "./dom.js";
import { brand, restoreTheme, Shell } from "./shell.js";

/** @param {string} [why] the last session has ended */
function showLogin(why) {
  const user = element("input", { autocomplete: "username", autocapitalize: "off", required: "" });
  const password = element("input", { type: "password", autocomplete: "current-password" });
  const output = element("div", {}, why && notice("warn", why));
  const login = form(
    [field("User", user), field("Password", password), output],
    "Log in",
    output,
    async () => {
      new Shell(await api.logIn(user.value, password.value), showLogin).start();
      return null;
    },
  );
  const hint = element(
    "p",
    { class: "quiet" },
    "Use an admin or stats account of the admin ports.",
  );
  document.title = "Log in · quorumsql";
  document.body.replaceChildren(
    element("main", { class: "login" }, brand(), element("h1", {}, "Log in"), hint, login),
  );
  user.focus();
}

restoreTheme();
const account = await api.resume();
if (account) new Shell(account, showLogin).start();
else showLogin();
