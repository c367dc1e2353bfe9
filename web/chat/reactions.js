// The dialog that shows who reacted to a message. A manager removes other users' reactions there.

import { html, nothing, repeat } from "../ui/draw.js";
import { number } from "../ui/format.js";
import { listDialog } from "../ui/list-dialog.js";
import { iconButton } from "../ui/parts.js";
import { personView } from "./person.js";
import { UserPages } from "./user-pages.js";

/**
 * @param {import("./room.js").Room} room
 * @param {import("../../accord.js").Message} message
 */
export function openReactionsDialog(room, { seq, reactions = [] }) {
  const { session, channel } = room;
  const { era } = channel.state;
  /** @type {{key: string, pages: UserPages} | undefined} */
  let chosen;
  const { attempt, focusTitle } = listDialog({
    title: "Reactions",
    hint: "Only a manager can remove another user's reaction.",
    body,
  });

  /** @param {string} key */
  async function choose(key) {
    chosen = { key, pages: new UserPages(session.names, (options) => channel.reactors(seq, key, options)) };
    await chosen.pages.load();
  }

  /** @param {string} username */
  async function remove(username) {
    if (!chosen) return;
    const { key, pages } = chosen;
    focusTitle();
    room.checkEra(era);
    if (username === session.username) await channel.react(seq, key, false);
    else await channel.removeReaction(seq, key, username);
    ({ reactions = [] } = await channel.get(seq));
    const next = reactions.find((reaction) => reaction.key === key) ?? reactions[0];
    if (next?.key === key) await pages.load();
    else if (next) await choose(next.key);
  }

  /** @param {import("../../accord.js").UserInfo} user */
  function row({ username }) {
    const label = `Remove the reaction of ${session.names.label(username)}`;
    return html`
      <li class="row">
        <div class="person grow">${personView(session, username)}</div>
        ${iconButton("close", label, () => attempt(() => remove(username)))}
      </li>`;
  }

  function body() {
    if (reactions.length === 0) return html`<p>No reactions are left.</p>`;
    const chips = reactions.map(
      ({ key, count }) => html`
      <button class="small reaction" aria-pressed=${key === chosen?.key} title=${key}
        @click=${() => attempt(() => choose(key))}><bdi class="clip">${key}</bdi> ${number(count)}</button>`,
    );
    return html`
      <div class="row wrap">${chips}</div>
      <ul aria-label="Users">${repeat(chosen?.pages.users ?? [], ({ username }) => username, row)}</ul>
      ${chosen?.pages.pagerView(attempt) ?? nothing}`;
  }

  attempt(() => choose(reactions[0].key));
}
