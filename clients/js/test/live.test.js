// Features whose other tests on a real node need a browser or the AI SDK, which the first tier lacks.

import assert from "node:assert/strict";
import { after, before, it } from "node:test";
import { AccordChatTransport } from "../ai.js";
import { Worker } from "../worker.js";
import { becomes, connect, joined } from "./support/clients.js";
import { startCluster } from "./support/cluster.js";
import { texts } from "./support/world.js";

let cluster;
before(async () => {
  const config = '[[agent]]\nname = "dice"\nkind = "worker"\nreply = "stream"';
  cluster = await startCluster({ size: 1, auth: "anonymous_manage = true", config });
});
after(() => cluster?.stop());

it("a channel shows presence, typing and a scheduled message", async (t) => {
  const { server, id } = await cluster.channel();
  const join = (username) => joined(connect(t, cluster.urls, { username }).channel(server, id));
  const [reader, writer] = [await join("sample-a"), await join("sample-b")];
  await becomes(() => reader.state.presence?.users, ["sample-a", "sample-b"]);
  let typist;
  reader.on("state", ({ typing }) => (typist ??= typing[0]));
  writer.sendTyping();
  await writer.schedule("later", new Date());
  await becomes(() => [typist, texts(reader.state.messages)], ["sample-b", ["later"]]);
});

it("the chat transport streams a worker's answer", async (t) => {
  const { server, id } = await cluster.channel();
  const worker = new Worker(cluster.urls, { agent: "dice" }, (job) => job.stream("Six"));
  t.after(() => worker.stop({ graceMs: 0 }));
  const accord = connect(t, cluster.urls, { username: "sample-a" });
  const transport = new AccordChatTransport(accord, server, id, { agent: "dice" });
  const messages = [{ role: "user", parts: [{ type: "text", text: "Roll" }] }];
  let answer = "";
  for await (const chunk of await transport.sendMessages({ messages })) answer += chunk.delta ?? "";
  assert.equal(answer, "Six");
});
