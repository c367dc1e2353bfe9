// A form field for user names, separated by commas. It suggests known users, because a user name can be an opaque id.

import { html, nothing, typed } from "../ui/draw.js";

const SUGGESTIONS_MAX = 6;

/**
 * Its form must render `view` again after each input.
 * @param {import("../session.js").Session} session
 * @param {string} label
 * @param {{required?: boolean | (() => boolean), excluded?: readonly string[], initial?: string[]}} [options]
 *   `excluded` users are not suggested.
 */
export function peopleField({ names, username }, label, { required = false, excluded = [], initial = [] } = {}) {
  const isRequired = typeof required === "function" ? required : () => required;
  let text = initial.join(", ");
  let warnedAbout = "";
  /** @type {string[]} The chosen suggestions. Only they can contain a comma. */
  const chosen = [...initial];

  /** Returns the names in the field. The last one is still being typed, and may be empty. */
  function parse() {
    const found = [];
    for (let rest = text.trimStart(); ; ) {
      const name = chosen.find((user) => `${rest},`.startsWith(`${user},`)) ?? rest.split(",")[0];
      found.push(chosen.includes(name) ? name : name.trim());
      if (rest.length === name.length) return found;
      rest = rest.slice(name.length + 1).trimStart();
    }
  }

  /**
   * @param {Event} event
   * @param {string} user
   */
  function choose({ target }, user) {
    const input = /** @type {Element} */ (target).closest(".people-field")?.querySelector("input");
    if (!input) return;
    input.value = [...parse().slice(0, -1), user, ""].join(", ");
    chosen.push(user);
    input.focus();
    input.dispatchEvent(new Event("input", { bubbles: true }));
  }

  function view() {
    const entered = parse();
    const part = entered.pop()?.toLowerCase() ?? "";
    const omitted = new Set([username, ...excluded, ...entered]);
    const buttons = names.users
      .filter((user) => !omitted.has(user) && `${names.of(user)}\n${user}`.toLowerCase().includes(part))
      .slice(0, SUGGESTIONS_MAX)
      .map(
        (user) => html`
        <button type="button" class="small" title=${user} @click=${(/** @type {Event} */ event) => choose(event, user)}>
          <bdi class="clip">${names.label(user)}</bdi>
        </button>`,
      );
    /** @param {Event} event */
    const onInput = (event) => {
      text = typed(event);
    };
    return html`
      <div class="people-field stack">
        <label>${label}
          <input ?required=${isRequired()} autocomplete="off" autocapitalize="none" spellcheck="false" .value=${text}
            placeholder="Separate names with commas" @input=${onInput}>
        </label>
        ${buttons.length > 0 ? html`<div class="row wrap" role="group" aria-label="Suggestions">${buttons}</div>` : nothing}
      </div>`;
  }

  function users() {
    const found = [...new Set(parse().filter(Boolean))];
    if (isRequired() && found.length === 0) throw new Error("Enter a user name.");
    const known = names.users;
    const mistaken = found.find((name) => !known.includes(name) && known.some((user) => names.of(user) === name));
    if (mistaken && warnedAbout !== text) {
      warnedAbout = text;
      throw new Error(
        `“${mistaken}” is a display name. Choose a suggestion, or submit again if it is a user name too.`,
      );
    }
    return found;
  }

  return { view, users };
}
