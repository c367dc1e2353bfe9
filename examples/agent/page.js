// A chat on the AI SDK's `useChat`. The transport stores it in a channel.

import { useChat } from "@ai-sdk/react";
import { AccordChatTransport } from "accord-client/ai";
import { getToolName, isToolUIPart } from "ai";
import { useEffect } from "react";
import { createRoot } from "react-dom/client";
import { element, enterRoom } from "../shared/room.js";

/** @import { AccordUIMessage } from "accord-client/ai" */

const TOOL_STATES = new Map([
  ["approval-requested", "needs approval"],
  ["output-available", "done"],
  ["output-denied", "declined"],
  ["output-error", "failed"],
]);

const { accord, server, channel } = await enterRoom();
const transport = new AccordChatTransport(accord, server, channel, { agent: "support" });
createRoot(element("chat")).render(<Chat history={await transport.loadMessages()} />);

/** @param {{history: AccordUIMessage[]}} props */
function Chat({ history }) {
  const { messages, sendMessage, setMessages, status, error } = useChat({
    transport,
    generateId: transport.generateId,
    messages: history,
    resume: true,
  });
  useEffect(() => transport.subscribe(setMessages), [setMessages]);
  const isBusy = status === "submitted" || status === "streaming";
  return (
    <>
      <div role="log" aria-label="Conversation" aria-busy={isBusy}>
        {messages.map((message) => (
          <Message key={message.id} message={message} />
        ))}
      </div>
      {error && <p role="alert">{error.message}</p>}
      <form action={(form) => void sendMessage({ text: String(form.get("text")) })}>
        <input name="text" aria-label="Message" placeholder="Refund $20 for order A7" required />
        <button className="button" type="submit" disabled={isBusy}>
          Send
        </button>
        <button className="button" type="button" disabled={!isBusy} onClick={() => transport.stop()}>
          Stop
        </button>
      </form>
    </>
  );
}

/** @param {{message: AccordUIMessage}} props */
function Message({ message: { role, parts, metadata } }) {
  return (
    <article className={role}>
      {parts.map(renderPart)}
      {metadata?.interrupted && <small>Stopped</small>}
      {metadata?.truncated && <small>Cut off</small>}
      {metadata?.failed && <small>Failed</small>}
    </article>
  );
}

/**
 * @param {AccordUIMessage["parts"][number]} part
 * @param {number} index
 */
function renderPart(part, index) {
  if (part.type === "text") return part.text.trim() && <p key={index}>{part.text.trim()}</p>;
  if (part.type === "data-question") return <blockquote key={index}>{part.data.text}</blockquote>;
  if (!isToolUIPart(part)) return null;
  return (
    <div key={index} className="tool">
      <code>
        {getToolName(part)}({JSON.stringify(part.input)})
      </code>{" "}
      <small>{TOOL_STATES.get(part.state) ?? "called"}</small>
    </div>
  );
}
