// The backend that the examples share. It starts a cluster, serves the page, and gives each guest a token.
// A room is a channel. Pages talk to the cluster directly, so no move or edit passes through here.

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { basename, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { build } from "esbuild";
import { loadSecret, startCluster } from "./cluster.js";
import { guestToken } from "./guests.js";

/** @import { IncomingMessage } from "node:http" */
/** @import { Accord } from "../../clients/js/accord.js" */
/** @typedef {{status?: number, type?: string, body: unknown}} Reply The body is sent as JSON unless it has a type. */
/** @typedef {(request: IncomingMessage, body: Buffer, backend: Accord) => Reply | Promise<Reply>} Route */
/** @typedef {{example: string, port: number, folder: string}} Settings */

/** A webhook's request includes the channel's state, which holds 8 MiB before JSON escaping. */
const BODY_BYTES_MAX = 32 * 1024 * 1024;
const EXAMPLES = resolve(import.meta.dirname, "..");
const POLICY = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src data:; connect-src *";

/**
 * Parses the command line.
 * @param {string} example The example's folder.
 * @param {number} defaultPort
 * @returns {Settings}
 */
export function readSettings(example, defaultPort) {
  try {
    const { values } = parseArgs({ options: { port: { type: "string" }, "data-dir": { type: "string" } } });
    const port = Number(values.port ?? defaultPort);
    if (!Number.isInteger(port) || port < 1 || port > 65_529) throw new Error("--port takes 1 to 65529.");
    return {
      example,
      port,
      folder: resolve(values["data-dir"] ?? join(EXAMPLES, "../data", basename(example))),
    };
  } catch (error) {
    return fail(error);
  }
}

/**
 * @param {Settings} settings
 * @param {{config?: string, routes?: Record<string, Route>}} extras Sections of cluster.toml, and further routes.
 */
export async function runApp({ example, port, folder }, { config = "", routes = {} } = {}) {
  // The port is taken first, so a second start fails before it touches the first one's files.
  const http = createServer().listen(port, "127.0.0.1");
  await once(http, "listening").catch(fail);
  const started = start();
  http.on("request", async (request, response) => {
    const { status = 200, type, body } = await answer(request, await started);
    response.writeHead(status, {
      "Content-Type": type ?? "application/json",
      "Content-Security-Policy": POLICY,
    });
    response.end(type ? body : JSON.stringify(body));
  });
  const { urls, backend, server } = await started.catch(fail);
  console.log(`\nOpen http://127.0.0.1:${port}/ and copy its address into a second tab.`);
  console.log("Type 1, 2 or 3 and Enter to kill or restart that node. Ctrl-C stops everything.\n");
  return { urls, backend, server };

  async function start() {
    const secret = loadSecret(folder, "token.secret");
    const files = await buildPage(example);
    const { urls, backend } = await startCluster({ folder, port, config });
    const server = ((await backend.servers())[0] ?? (await backend.createServer(basename(example)))).id;

    /**
     * @param {IncomingMessage} _
     * @param {Buffer} body
     */
    async function enterRoom(_, body) {
      const { room, previous } = JSON.parse(body.toString());
      const { id: channel } = await (room
        ? backend.getChannel(server, room)
        : backend.createChannel(server, randomUUID()));
      return { body: { urls, server, channel, ...guestToken(secret, { server, channel, previous }) } };
    }
    return { urls, backend, server, routes: { ...files, "POST /session": enterRoom, ...routes } };
  }
}

/**
 * @param {IncomingMessage} request
 * @param {{backend: Accord, routes: Record<string, Route>}} app
 * @returns {Promise<Reply>}
 */
async function answer(request, { backend, routes }) {
  const route = routes[`${request.method} ${request.url?.split("?")[0]}`];
  if (!route) return { status: 404, body: { message: "There is no such page." } };
  try {
    const chunks = [];
    let bytes = 0;
    for await (const chunk of request) {
      bytes += chunk.length;
      if (bytes > BODY_BYTES_MAX) return { status: 413, body: { message: "The request is too large." } };
      chunks.push(chunk);
    }
    return await route(request, Buffer.concat(chunks), backend);
  } catch (thrown) {
    const error = /** @type {Error & {status?: number}} */ (thrown);
    const isBadInput = error instanceof SyntaxError || error instanceof TypeError;
    return { status: isBadInput ? 400 : error.status || 503, body: { message: error.message } };
  }
}

/**
 * @param {string} example
 * @returns {Promise<Record<string, Route>>}
 */
async function buildPage(example) {
  const { outputFiles } = await build({
    absWorkingDir: EXAMPLES,
    entryPoints: ["page.js", "page.css"].map((name) => join(example, name)),
    // The client is outside this package. It must still use the page's copy of Yjs.
    alias: { yjs: "yjs", "y-protocols": "y-protocols" },
    bundle: true,
    format: "esm",
    jsx: "automatic",
    loader: { ".js": "jsx" },
    outdir: "/",
    write: false,
  });
  const html = readFileSync(join(example, "index.html"));
  const [script, style] = outputFiles.map((file) => file.contents);
  return {
    "GET /": () => ({ type: "text/html; charset=utf-8", body: html }),
    "GET /page.js": () => ({ type: "text/javascript", body: script }),
    "GET /page.css": () => ({ type: "text/css", body: style }),
  };
}

/**
 * @param {unknown} error
 * @returns {never}
 */
function fail(error) {
  console.error(`The example cannot start. ${error instanceof Error ? error.message : error}`);
  process.exit(1);
}
