// Renders CommonMark with tables and strikethrough. markdown-it parses the text, and this module builds the elements.
//
// Invariants: text never becomes HTML, nothing is loaded from an address in the text, and the work for one text is
// bounded. A text that exceeds a limit is shown as it was written.

import { Directive, directive } from "../vendor/lit-html/directive.js";
import { noChange } from "../vendor/lit-html/lit-html.js";
import MarkdownIt from "../vendor/markdown-it/markdown-it.js";

/** @import { Token } from "../vendor/markdown-it/markdown-it.js" */

/** A streamed message holds up to 1 MiB, and is parsed again after each append. */
const CHARS_MAX = 100_000;
/** This stops the parser early: 2 KB of text can describe a table of 65,000 cells. */
const TOKENS_MAX = 10_000;
/** These bound the time for layout. A link costs several times as much as another element. */
const ELEMENTS_MAX = 2_000;
const LINKS_MAX = 500;
/** A level of a list counts twice. */
const DEPTH_MAX = 24;
/** A reference link repeats its address at each use. */
const URL_CHARS_MAX = 4_096;
const SAFE_URL = /^(https?:\/\/|mailto:)/i;
const TAGS = new Set("p h1 h2 h3 h4 h5 h6 blockquote ul ol li table thead tbody tr th td em strong s hr br".split(" "));

const parser = createParser();

class TooComplex extends Error {}

class Markdown extends Directive {
  #text = "";
  /** @type {Node[]} */
  #nodes = [];

  /** @param {string} text */
  render(text) {
    if (text === this.#text) return noChange;
    this.#text = text;
    // While a message grows, its finished blocks keep their selection and scroll position.
    this.#nodes = toNodes(text).map((node, index) =>
      node.isEqualNode(this.#nodes[index]) ? this.#nodes[index] : node,
    );
    return this.#nodes;
  }
}

/** Renders a text. Its blocks need a parent of the class `markdown`. It parses the text only when that changes. */
export const markdown = directive(Markdown);

function createParser() {
  // The parser drops text beyond `maxNesting`, so our own limit is lower.
  const parser = new MarkdownIt({ html: false, linkify: true, maxNesting: DEPTH_MAX + 2 });
  // A file name such as `main.py` is also a host name.
  parser.linkify.set({ fuzzyLink: false, fuzzyEmail: false });
  parser.validateLink = (url) => SAFE_URL.test(url) && url.length <= URL_CHARS_MAX;
  // Decoding Punycode would let an address look like another.
  parser.normalizeLinkText = (url) => url;
  for (const stage of [parser.block, parser.inline]) {
    stage.State = class extends stage.State {
      /** @type {InstanceType<typeof stage.State>["push"]} */
      push(type, tag, nesting) {
        limit(++this.env.tokens, TOKENS_MAX);
        limit(this.level, DEPTH_MAX);
        return super.push(type, tag, nesting);
      }
    };
  }
  return parser;
}

/**
 * @param {string} text
 * @returns {Node[]}
 */
function toNodes(text) {
  let root;
  try {
    root = build(parse(text));
  } catch (error) {
    if (!(error instanceof TooComplex)) throw error;
  }
  // Also a text that is only syntax, such as "+" or "1.", stays visible.
  if (!root?.textContent?.trim()) return [new Text(text)];
  // The last paragraph is no block, so that a caret or "(edited)" can follow on its line.
  const last = root.lastElementChild;
  if (last?.matches("p")) {
    const span = document.createElement("span");
    span.append(...last.childNodes);
    last.replaceWith(span.childElementCount > 0 ? span : (span.textContent ?? ""));
  }
  return [...root.childNodes];
}

/** @param {string} text */
function parse(text) {
  limit(text.length, CHARS_MAX);
  // The paragraphs of a tight list are hidden.
  const tokens = parser
    .parse(text, { tokens: 0 })
    .flatMap((token) => (token.type === "inline" ? (token.children ?? []) : token.hidden ? [] : token));
  const elements = tokens.filter(({ tag, nesting, type }) => tag && nesting >= 0 && type !== "softbreak");
  limit(elements.length, ELEMENTS_MAX);
  limit(elements.filter(({ tag }) => tag === "a" || tag === "img").length, LINKS_MAX);
  return tokens;
}

/** @param {Token[]} tokens */
function build(tokens) {
  /** @type {Element[]} The elements that are not closed yet, outermost first. */
  const open = [document.createElement("div")];
  // Consecutive lines share one text node.
  let text = "";
  for (const token of tokens) {
    if (token.type === "softbreak" || !token.tag) {
      text += token.type === "softbreak" ? "\n" : token.content;
      continue;
    }
    const parent = open[open.length - 1];
    if (text) parent.append(text);
    text = "";
    if (token.nesting === -1) {
      open.pop();
    } else if (token.nesting === 0) {
      parent.append(leaf(token, parent));
    } else {
      // The parser does not count the depth of emphasis.
      limit(open.length, DEPTH_MAX);
      const element = container(token, parent);
      if (open.length === 1) element.dir = "auto";
      parent.append(token.tag === "table" ? scrollable(element) : element);
      open.push(element);
    }
  }
  return open[0];
}

/**
 * @param {Token} token
 * @param {Element} parent
 */
function container(token, parent) {
  if (token.type === "link_open") return link(String(token.attrGet("href")), parent);
  const element = document.createElement(TAGS.has(token.tag) ? token.tag : "span");
  const [start, style] = [token.attrGet("start"), token.attrGet("style")];
  if (start !== null) {
    element.setAttribute("start", String(start));
    element.style.setProperty("--digits", String(String(start).length));
  }
  if (style !== null) element.className = String(style).replace("text-align:", "align-");
  // A text's headings are below the page's own, and skip no level.
  if (token.type === "heading_open") element.ariaLevel = "2";
  return element;
}

/**
 * @param {Token} token
 * @param {Element} parent
 */
function leaf(token, parent) {
  switch (token.type) {
    case "code_inline":
      return code("code", token.content);
    case "code_block":
    case "fence":
      return code("pre", token.content.replace(/\n$/, ""));
    case "image": {
      // Loading an image would tell its host who reads the message.
      const source = String(token.attrGet("src"));
      const element = link(source, parent);
      element.textContent = token.content || source;
      return element;
    }
    default:
      return TAGS.has(token.tag) ? document.createElement(token.tag) : token.content;
  }
}

/**
 * @param {string} url
 * @param {Element} parent
 * @returns {HTMLElement}
 */
function link(url, parent) {
  if (!SAFE_URL.test(url) || parent.closest("a")) return document.createElement("span");
  // A new tab would not be signed in.
  const target = url.startsWith(`${location.origin}/#/`) ? "_self" : "_blank";
  const attributes = { href: url, title: url, target, rel: "noopener noreferrer" };
  return Object.assign(document.createElement("a"), attributes);
}

/**
 * @param {"code" | "pre"} tag
 * @param {string} textContent
 */
function code(tag, textContent) {
  return Object.assign(document.createElement(tag), { dir: "ltr", textContent });
}

/** @param {Element} table */
function scrollable(table) {
  const box = Object.assign(document.createElement("div"), { className: "table-box", tabIndex: 0 });
  box.append(table);
  return box;
}

/**
 * @param {number} count
 * @param {number} max
 */
function limit(count, max) {
  if (count > max) throw new TooComplex();
}
