export { Channel } from "./channel.js";
export { Accord } from "./client.js";
export { AccordError } from "./error.js";
export * from "./types.js";
