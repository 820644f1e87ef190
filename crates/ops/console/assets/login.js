// The form for logging in.

import { call, connection, keepLogin } from "./api.js";
import { h, redraw } from "./dom.js";
import { button, dim, explain, notice } from "./widgets.js";

let error = null;
let isBusy = false;

/** Without a user, the server takes that of the browser's certificate, or its administrator. */
export async function logIn({ user, password, database } = {}) {
  const login = await call("login", { user, password });
  keepLogin({ ...login, database: database || undefined });
}

/** Calls `onLogin` once the server has accepted the user. */
export function loginForm(hasEnded, onLogin) {
  const attempt = async (fields) => {
    [isBusy, error] = [true, null];
    try {
      await logIn(fields);
      await onLogin();
    } catch (failure) {
      error = failure;
    }
    isBusy = false;
    redraw();
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    const form = event.target;
    if (isBusy) return;
    await attempt(Object.fromEntries(new FormData(form)));
    form.elements.password.select();
  };
  const field = (label, name, attributes) =>
    h("label", h("span", label), h("input", { name, spellcheck: "false", ...attributes }));
  const { certificate_user: certified, version } = connection.server;
  const withCertificate = (event) => attempt({ database: event.target.form.database.value });
  return h(
    "main.entrance",
    h(
      "form.login",
      { onsubmit },
      h("h1.brand", h("img", { src: "icon.svg", alt: "" }), "Meridian"),
      h("p.dim", "Log in with your user of the cluster."),
      h(
        "div",
        { role: "alert" },
        error && notice("bad", explain(error)),
        !error && hasEnded && notice("plain", "Your login has ended. Log in again to go on."),
      ),
      field("User", "user", {
        required: true,
        autocomplete: "username",
        autocapitalize: "none",
        onmount: (input) => input.focus(),
      }),
      field("Password", "password", {
        required: true,
        type: "password",
        autocomplete: "current-password",
      }),
      field(["Database ", dim("(optional)")], "database", { autocapitalize: "none" }),
      h("button.button.solid", { type: "submit" }, isBusy ? "Logging in…" : "Log in"),
      certified && button(`Use the certificate of ${certified}`, withCertificate),
    ),
    h("p.faint", `Version ${version}`),
  );
}
