// What an operation takes and answers, and what a schema holds. Named schemas inside others are links.

import { html, nothing } from "../ui/draw.js";
import { markdown } from "../ui/markdown.js";

/** @import { Body, Operation, Schema, Spec, Value } from "./spec.js" */

const BOUNDS = /** @type {const} */ ([
  ["minimum", "min"],
  ["maximum", "max"],
  ["minLength", "min length"],
  ["maxLength", "max length"],
  ["maxItems", "max items"],
  ["default", "default"],
]);

/**
 * @param {Spec} spec
 * @param {Operation} operation
 */
export function referenceView(spec, { description, parameters, requestBody, responses }) {
  const fields = parameters.map((value) => field(spec, value.name, value, value.required, `in ${value.in}`));
  const answers = Object.entries(responses).map(([status, response], index) => {
    const body = spec.resolve(response);
    return html`
      <details class="response" ?open=${index === 0}>
        <summary>${statusBadge(status)} ${markdown(body.description ?? "")}</summary>
        <div class="stack">${bodyView(spec, body)}</div>
      </details>`;
  });
  return html`
    <div class="reference stack">
      ${prose(description)}
      ${fields.length > 0 ? html`<h2>Parameters</h2><ul class="fields">${fields}</ul>` : nothing}
      ${requestBody && html`<h2>Body</h2>${bodyView(spec, requestBody)}`}
      <h2>Responses</h2>
      <div>${answers}</div>
    </div>`;
}

/**
 * @param {Spec} spec
 * @param {Schema} schema
 */
export function schemaView(spec, schema) {
  const { description, examples = [] } = schema;
  return html`
    ${prose(description)}
    <small>${typeOf(spec, schema)}</small>
    ${properties(spec, schema)}
    ${examples.map((example) => html`<h2>Example</h2><pre>${JSON.stringify(example, null, 2)}</pre>`)}`;
}

/** @param {string} status Begins with the code. */
export function statusBadge(status) {
  const tone = { 4: "warn", 5: "bad" }[status[0]] ?? "good";
  return html`<span class="badge ${tone}">${status}</span>`;
}

/**
 * @param {Spec} spec
 * @param {Body} body
 */
function bodyView(spec, { content = {}, headers = {} }) {
  const fields = Object.entries(headers).map(([name, value]) =>
    field(spec, name, spec.resolve(value), false, "header"),
  );
  const types = Object.entries(content).map(
    ([type, { schema = {} }]) => html`<small>${type} · ${typeOf(spec, schema)}</small>${properties(spec, schema)}`,
  );
  return [
    types.length > 0 ? types : html`<small>No body.</small>`,
    fields.length > 0 ? html`<ul class="fields">${fields}</ul>` : nothing,
  ];
}

/**
 * @param {Spec} spec
 * @param {Schema} schema
 * @returns {unknown}
 */
function properties(spec, schema) {
  const { properties = {}, required = [] } = spec.flatten(schema.items ?? schema);
  const fields = Object.entries(properties).map(([name, inner]) =>
    field(spec, name, { schema: inner }, required.includes(name)),
  );
  return fields.length > 0 ? html`<ul class="fields">${fields}</ul>` : nothing;
}

/**
 * @param {Spec} spec
 * @param {string} name
 * @param {Value} value
 */
function field(spec, name, { schema = {}, description }, isRequired = false, place = "") {
  return html`
    <li>
      <strong>${name}</strong>
      <small>${typeOf(spec, schema)}${place && ` · ${place}`}</small>
      ${isRequired ? html`<span class="badge">required</span>` : nothing}
      ${prose(description ?? spec.flatten(schema).description)}
      ${(schema.items ?? schema).$ref ? nothing : properties(spec, schema)}
    </li>`;
}

/**
 * @param {Spec} spec
 * @param {Schema} schema
 * @returns {unknown}
 */
function typeOf(spec, schema) {
  const flat = spec.flatten(schema);
  const choices = flat.oneOf ?? flat.anyOf;
  const name = schema.$ref?.split("/").at(-1);
  if (name && (choices || flat.enum || flat.type === "object")) return html`<a href="#schema/${name}">${name}</a>`;
  if (choices) return choices.map((choice, index) => [index > 0 ? " or " : "", typeOf(spec, choice)]);
  if (flat.items) return ["array of ", typeOf(spec, flat.items)];
  const values = "const" in flat ? [flat.const] : flat.enum;
  const types = values?.map((value) => JSON.stringify(value)) ?? [flat.type ?? "any"].flat();
  const bounds = BOUNDS.filter(([key]) => key in flat).map(([key, label]) => `${label} ${flat[key]}`);
  return [types.join(" or "), flat.format, ...bounds].filter(Boolean).join(", ");
}

/** @param {string} [text] */
export function prose(text) {
  return text && html`<div class="prose markdown">${markdown(text)}</div>`;
}
