// Tokens for guests. A real application signs in its own users here, or uses an identity provider.

import { createHmac, randomBytes, randomInt, timingSafeEqual } from "node:crypto";

const TRAITS = ["bold", "brave", "calm", "clever", "eager", "gentle", "jolly", "lucky", "quiet", "swift"];
const ANIMALS = ["badger", "crane", "fox", "heron", "lynx", "moose", "otter", "owl", "seal", "wren"];
const TOKEN_SECONDS = 3_600;

/**
 * Returns a token that can read and write one channel. A guest keeps its name by showing its previous token.
 * @param {string} secret
 * @param {{server: string, channel: string, previous?: unknown}} request
 */
export function guestToken(secret, { server, channel, previous }) {
  const claims = {
    sub: userOf(secret, previous) ?? randomName(),
    exp: Math.floor(Date.now() / 1000) + TOKEN_SECONDS,
    accord: [{ server, channel, allow: ["read", "write"] }],
  };
  const signed = [{ alg: "HS256", typ: "JWT" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  return { username: claims.sub, token: `${signed}.${sign(secret, signed).toString("base64url")}` };
}

/**
 * Compares a signature in constant time.
 * @param {string} secret
 * @param {string | Buffer} content
 * @param {Buffer} signature
 */
export function isSigned(secret, content, signature) {
  const expected = sign(secret, content);
  return signature.length === expected.length && timingSafeEqual(signature, expected);
}

/**
 * @param {string} secret
 * @param {string | Buffer} content
 */
function sign(secret, content) {
  return createHmac("sha256", secret).update(content).digest();
}

/**
 * @param {string} secret
 * @param {unknown} token
 * @returns {string | undefined}
 */
function userOf(secret, token) {
  const [header, claims, signature = ""] = typeof token === "string" ? token.split(".") : [];
  if (!isSigned(secret, `${header}.${claims}`, Buffer.from(signature, "base64url"))) return;
  return JSON.parse(Buffer.from(claims, "base64url").toString()).sub;
}

/** The suffix makes the name unique. Pages do not show it. */
function randomName() {
  const [trait, animal] = [TRAITS, ANIMALS].map((words) => words[randomInt(words.length)]);
  return `${trait}-${animal}-${randomBytes(6).toString("hex")}`;
}
