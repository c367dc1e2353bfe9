// The page at `/docs`. The address selects what it shows: `#OPERATION`, `#schema/NAME`, or the overview.

import { html, mount, nothing, redraw, repeat, typed } from "../ui/draw.js";
import { reason } from "../ui/format.js";
import { markdown } from "../ui/markdown.js";
import { bar, failure, navLink, shell } from "../ui/parts.js";
import { prose, referenceView, schemaView } from "./reference.js";
import { Spec } from "./spec.js";
import { Trial } from "./trial.js";
import { trialView } from "./trial-view.js";

/** @type {Trial | undefined} */
let trial;
let search = "";
let hasPage = false;

/** @param {Spec} spec */
function navigate(spec) {
  const operation = spec.operations.find(({ operationId }) => location.hash === `#${operationId}`);
  trial?.stop();
  trial = operation && new Trial(operation);
  document.title = `${content(spec).title} · Accord API`;
  redraw();
}

/** @param {Spec} spec */
function view(spec) {
  const { title, body } = content(spec);
  const sheet = () => html`
    <div class="scroll" tabindex="0" role="region" aria-label=${title}><div class="sheet stack">${body}</div></div>`;
  return shell(`API ${spec.info.version}`, sidebar(spec), [
    bar(title, hasPage ? html`<a href="/">Chat</a>` : nothing),
    // Keyed, so that each entry begins at its top and with fields of its own.
    repeat([trial ?? title], (key) => key, sheet),
  ]);
}

/** @param {Spec} spec */
function content(spec) {
  if (trial) {
    const { operation } = trial;
    const segments = operation.path.split(/(?=\/)/).map((segment) => html`${segment}<wbr>`);
    const body = html`
      <p class="row">${methodTag(operation.method)}<span class="path">${segments}</span></p>
      <div class="columns">${referenceView(spec, operation)}${trialView(trial)}</div>`;
    return { title: operation.summary, body };
  }
  const name = location.hash.replace("#schema/", "");
  const schema = spec.schemas.get(name);
  return schema ? { title: name, body: schemaView(spec, schema) } : { title: "Overview", body: overview(spec) };
}

/** @param {Spec} spec */
function overview({ info, tags, operations }) {
  const cards = tags.map(
    ({ name, description = "" }) => html`
    <div class="card">
      <h3><a href="#${operations.find((operation) => operation.tags.includes(name))?.operationId}">${name}</a></h3>
      <small>${markdown(description ?? "")}</small>
    </div>`,
  );
  return html`
    <h2 class="title">${info.summary}</h2>
    ${prose(info.description)}
    <p>For tools and generators: <a href="/openapi.json">openapi.json</a>.</p>
    <div class="cards">${cards}</div>`;
}

/** @param {Spec} spec */
function sidebar({ tags, operations, schemas }) {
  const found = operations.filter(({ method, path, summary, tags }) => matches(`${method} ${path} ${summary} ${tags}`));
  const groups = tags.map(({ name }) => ({
    name,
    links: found
      .filter((operation) => operation.tags.includes(name))
      .map(({ operationId, method, summary }) => link(operationId, [methodTag(method), summary])),
  }));
  groups.push({
    name: "Schemas and frames",
    links: [...schemas.keys()].filter(matches).map((name) => link(`schema/${name}`, name)),
  });
  const sections = groups
    .filter(({ links }) => links.length > 0)
    .map(({ name, links }) => html`<section><h2 class="caption">${name}</h2><ul>${links}</ul></section>`);
  /** @param {Event} event */
  const onSearch = (event) => {
    search = typed(event).toLowerCase();
    redraw();
  };
  return html`
    <input type="search" aria-label="Search" placeholder="Search" @input=${onSearch}>
    <div class="scroll">
      <section><ul>${link("", "Overview")}</ul></section>
      ${sections.length > 0 ? sections : html`<p class="caption" role="status">Nothing matches.</p>`}
    </div>`;
}

/** @param {string} text */
function matches(text) {
  return search.split(" ").every((word) => text.toLowerCase().includes(word));
}

/**
 * @param {string} target
 * @param {unknown} label
 */
function link(target, label) {
  return navLink(`#${target}`, location.hash.slice(1) === target, label);
}

/** @param {string} method */
function methodTag(method) {
  const tone = { GET: "info", POST: "good", DELETE: "bad" }[method] ?? "warn";
  return html`<span class="method ${tone}">${method}</span>`;
}

try {
  const [spec, page] = await Promise.all([Spec.load(), fetch("/api/web")]);
  hasPage = page.ok;
  navigate(spec);
  addEventListener("hashchange", () => navigate(spec));
  mount(() => view(spec));
} catch (error) {
  mount(() => html`<main class="gate"><div class="welcome">${failure(reason(error))}</div></main>`);
}
