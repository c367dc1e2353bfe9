// Mentions in drafts, and the snippets of search results.

import assert from "node:assert/strict";
import { test } from "node:test";
import { completeMention, findMentions } from "../chat/mentions.js";
import { snippet } from "../chat/snippet.js";

const LABELS = { ada: "Ada", "id-7": "Ada Byron", "eve@example.org": "Eve", bea: "bea" };
const names = { users: Object.keys(LABELS), label: (user) => LABELS[user] };

test("a text mentions users by name or label, but not in code, addresses or longer words", () => {
  const cases = [
    ["@Ada Byron, ask @Ada and @ada.", ["id-7", "ada"]],
    ["(@eve@example.org) **@bea**", ["eve@example.org", "bea"]],
    ["@beatrix and @ada.b are strangers", ["beatrix", "ada.b"]],
    ["mail@bea https://example.org/@bea \\@bea `@bea` @ bea\n```\n@bea", []],
  ];
  for (const [text, users] of cases) assert.deepEqual(findMentions(text, names), users, text);
  const crowd = Array.from({ length: 60 }, (_, index) => `@user${index}`).join(" ");
  assert.equal(findMentions(crowd, names).length, 50);
});

test("the mention at the end of a draft is completed from any word of a name", () => {
  const drafts = (draft) => completeMention(draft, names, names.users).map((offer) => offer.draft);
  assert.deepEqual(drafts("hi @by"), ["hi @Ada Byron "]);
  assert.equal(drafts("@").length, 4);
  assert.deepEqual([drafts("mail@a"), drafts("@ada hi")], [[], []]);
});

test("a snippet marks its matches in their own spelling", () => {
  const cases = [
    ["Un Café noir", "cafe", ["Un ", "Café", " noir"]],
    ["cafe\u0301!", "CAFÉ", ["", "cafe\u0301", "!"]],
    ["ＡＢＣ don’t", "abc don't", ["", "ＡＢＣ", " ", "don’t", ""]],
    ["a.* (b", ".* (", ["a", ".*", " ", "(", "b"]],
    ["by an author", "", ["by an author"]],
  ];
  for (const [text, query, parts] of cases) assert.deepEqual(snippet(text, query), parts, text);
  const [before, match, after] = snippet(`${"😀".repeat(50)} word${"x".repeat(300)}`, "word");
  assert.deepEqual([before, match, after.at(-1)], [`…${"😀".repeat(19)} `, "word", "…"]);
});
