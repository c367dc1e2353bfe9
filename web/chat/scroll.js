// The list of messages stays at its end, or else on the message that the user reads.

/** Closer to the end than this counts as at the end. */
const END_PX = 40;

const findLog = () => document.querySelector(".log");

/** Whether the list was at its end before its size changed, as it does under a phone's keyboard. */
let wasAtEnd = true;
const resizes = new ResizeObserver(() => wasAtEnd && scrollToEnd());

/** @param {() => void} update Changes the document. */
export function keepScroll(update) {
  const log = findLog();
  wasAtEnd = !log || isAtEnd(log);
  const messages = wasAtEnd || !log ? [] : [...log.querySelectorAll(".text")];
  const anchor = messages.find((text) => top(text) > 0) ?? messages.at(-1);
  const before = anchor ? top(anchor) : 0;
  update();
  const current = findLog();
  if (current !== log) {
    resizes.disconnect();
    if (current) resizes.observe(current);
  }
  if (wasAtEnd || current !== log) scrollToEnd();
  // Setting the position without need would stop a smooth scroll.
  else if (log && anchor?.isConnected && top(anchor) !== before) log.scrollTop += top(anchor) - before;
}

export function scrollToEnd() {
  const log = findLog();
  wasAtEnd = true;
  if (log) log.scrollTop = log.scrollHeight;
}

/** @param {Element} log */
export function isAtEnd(log) {
  return log.scrollHeight - log.scrollTop - log.clientHeight < END_PX;
}

/** @param {Element} element */
function top(element) {
  return element.getBoundingClientRect().top;
}
