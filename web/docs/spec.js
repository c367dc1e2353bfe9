// The description of the API, as far as this page reads it.

/**
 * @typedef {{
 *   $ref?: string, type?: string | string[], format?: string, description?: string,
 *   properties?: Record<string, Schema>, required?: string[], items?: Schema,
 *   allOf?: Schema[], oneOf?: Schema[], anyOf?: Schema[],
 *   enum?: unknown[], const?: unknown, default?: unknown, examples?: unknown[],
 *   minimum?: number, maximum?: number, minLength?: number, maxLength?: number, maxItems?: number,
 * }} Schema
 */
/** @typedef {{description?: string, schema?: Schema, example?: unknown}} Value */
/** @typedef {Value & {name: string, in: string, required?: boolean}} Parameter */
/** @typedef {{description?: string, headers?: Record<string, Value>, content?: Record<string, Value>}} Body */
/**
 * @typedef {{
 *   operationId: string, method: string, path: string, tags: string[], summary: string, description?: string,
 *   parameters: Parameter[], requestBody?: Body, responses: Record<string, Body>,
 * }} Operation
 */

const METHODS = ["get", "post", "put", "patch", "delete"];

export class Spec {
  #source;

  static async load() {
    const response = await fetch("/openapi.json");
    if (!response.ok) throw new Error(`/openapi.json answered ${response.status}.`);
    return new Spec(await response.json());
  }

  /** @param {Record<string, any>} source */
  constructor(source) {
    this.#source = source;
    /** @type {{version: string, summary?: string, description?: string}} */
    this.info = source.info;
    /** @type {{name: string, description?: string}[]} */
    this.tags = source.tags;
    /** @type {Map<string, Schema>} */
    this.schemas = new Map(Object.entries(source.components.schemas));
    /** @type {Operation[]} */
    this.operations = Object.entries(source.paths).flatMap(([path, item]) =>
      METHODS.filter((method) => item[method]).map((method) => {
        const { parameters = [], requestBody, ...rest } = item[method];
        return {
          ...rest,
          path,
          method: method.toUpperCase(),
          parameters: [...(item.parameters ?? []), ...parameters].map((parameter) => this.resolve(parameter)),
          requestBody: requestBody && this.resolve(requestBody),
        };
      }),
    );
  }

  /**
   * Follows `$ref`. The fields beside it win, as OpenAPI 3.1 has it.
   * @template {object} T
   * @param {T & {$ref?: string}} value
   * @returns {T}
   */
  resolve(value) {
    const { $ref, ...beside } = value;
    if (!$ref) return value;
    const target = $ref
      .split("/")
      .slice(1)
      .reduce((parent, key) => parent[key], this.#source);
    return /** @type {T} */ ({ ...this.resolve(target), ...beside });
  }

  /**
   * Also merges the parts of `allOf`.
   * @param {Schema} schema
   * @returns {Schema}
   */
  flatten(schema) {
    const { $ref, allOf = [], ...own } = schema;
    const bases = $ref ? [this.resolve({ $ref }), ...allOf] : allOf;
    const parts = [...bases.map((part) => this.flatten(part)), own];
    return Object.assign({}, ...parts, {
      properties: Object.assign({}, ...parts.map((part) => part.properties)),
      required: parts.flatMap((part) => part.required ?? []),
    });
  }
}
