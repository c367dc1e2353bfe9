// A CodeMirror editor on a Yjs document. The provider stores the document and shares the cursors.

import { defaultKeymap } from "@codemirror/commands";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { AccordProvider } from "accord-client/yjs";
import { yCollab, yUndoManagerKeymap } from "y-codemirror.next";
import * as Y from "yjs";
import { displayName, element, enterRoom, showError } from "../shared/room.js";

/** White text is readable on each of them. */
const COLORS = ["#3454d1", "#b8431c", "#1d7a48", "#8e3fb5", "#b02a63", "#0f7285", "#80620a", "#56606e"];

const { accord, server, channel, username } = await enterRoom();
const doc = new Y.Doc();
const text = doc.getText("note");
const provider = new AccordProvider(accord, server, channel, doc);
const { awareness } = provider;

provider.on("state", ({ status, isSaved, error }) => {
  showError(error);
  if (status === "loading") return;
  const progress = status === "online" ? "Saving…" : "Offline. Keep this tab open to save your edits.";
  element("status").textContent = error ? "Not saved" : isSaved ? "Saved" : progress;
});
provider.on("warning", console.warn);
awareness.on("change", renderPeople);
awareness.setLocalStateField("user", {
  name: displayName(username),
  color: COLORS[doc.clientID % COLORS.length],
});

addEventListener("beforeunload", (event) => {
  if (!provider.state.isSaved) event.preventDefault();
});

await provider.flush();
export const editor = new EditorView({
  parent: element("editor"),
  doc: text.toString(),
  extensions: [
    keymap.of([...yUndoManagerKeymap, ...defaultKeymap]),
    placeholder("Write something, and share the link."),
    EditorView.lineWrapping,
    EditorView.contentAttributes.of({ "aria-label": "Note", tabindex: "0" }),
    yCollab(text, awareness),
  ],
});
editor.focus();

/** Gives up this client's color if a client with a lower id has it, and another one is free. */
function chooseColor() {
  const others = [...awareness.getStates()].filter(([id]) => id !== doc.clientID);
  const user = awareness.getLocalState()?.user;
  const free = COLORS.find((color) => others.every(([, state]) => state.user?.color !== color));
  if (user && free && others.some(([id, state]) => id < doc.clientID && state.user?.color === user.color))
    awareness.setLocalStateField("user", { ...user, color: free });
}

function renderPeople() {
  chooseColor();
  const people = [...awareness.getStates()].flatMap(([id, { user }]) => {
    if (!user) return [];
    const item = document.createElement("li");
    item.textContent = id === doc.clientID ? `${user.name} (you)` : user.name;
    item.style.backgroundColor = user.color;
    return item;
  });
  element("people").replaceChildren(...people);
}
