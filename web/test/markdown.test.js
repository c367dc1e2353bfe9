// Markdown in messages.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchBrowser } from "../../clients/js/test/support/browser.js";
import { startCluster } from "../../clients/js/test/support/cluster.js";
import { WEB_SECTION } from "./support/dev.js";
import { browse, committed, inspect, message, see } from "./support/page.js";

let browser;
let cluster;
before(async () => {
  browser = await launchBrowser();
  cluster = await startCluster({ size: 1, config: WEB_SECTION });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const linkTo = ({ server, id }) => `${cluster.urls[0]}/#/chat/${server}/${id}`;

/** Posts the texts to a new channel, and opens it. A text may be longer than one post allows. */
async function show(texts, body) {
  const channel = await cluster.channel();
  for (const text of texts) {
    const [first, ...rest] = text.match(/.{1,15000}/gsu);
    const post = { username: "ada", message: first, streaming: rest.length > 0 };
    const { seq } = await cluster.request(`${channel.path}/messages`, post);
    for (const [index, piece] of rest.entries()) await append(channel, seq, index, piece, index === rest.length - 1);
  }
  await browse(browser, linkTo(channel), async (page) => {
    await message(page, texts.length).waitFor();
    await body(page);
  });
}

function append(channel, seq, index, text, end) {
  return cluster.request(`${channel.path}/messages/${seq}/append?username=ada`, { index, text, end });
}

test("an answer of a language model shows its formatting, and none of its markers", () => {
  const answer = [
    "## Restarting a node",
    "This is _usually_ ~~never~~ safe. See [the manual](https://example.com/manual?a=1&b=2).\nSecond line &amp; 2 \\* 3.",
    "3. **Run `drain`** and wait:\n   ```sh\n   accord status\n     --watch\n   ```\n4. Restart it.\n   - one\n   - two",
    `| node | disk | ${"column | ".repeat(8)}\n|:-:|--:|${"---|".repeat(8)}\n| one | 40 GiB |`,
    "> Keep a majority running.",
    "---",
    "Done.",
  ];
  return show([answer.join("\n\n"), "2026. What a year", "plain\ntext"], async (page) => {
    const text = committed(page).first();
    const expected = {
      h2: ["Restarting a node"],
      em: ["usually"],
      s: ["never"],
      'a[href="https://example.com/manual?a=1&b=2"]': ["the manual"],
      'ol[start="3"] strong code': ["drain"],
      "ol pre": ["accord status\n  --watch"],
      "ol ul li": ["one", "two"],
      "th.align-center": ["node"],
      "td.align-right": ["40 GiB"],
      blockquote: ["Keep a majority running."],
      hr: [""],
    };
    for (const [selector, texts] of Object.entries(expected)) {
      assert.deepEqual(await text.locator(selector).allTextContents(), texts, selector);
    }
    assert.match(await text.innerText(), /manual\.\nSecond line & 2 \* 3\./);
    assert.doesNotMatch(await text.innerText(), /[#`|>_~]|\*\*|\]\(/);
    await inspect(page, "markdown");
  });
});

test("HTML and unsafe links stay text, and an image is a link that loads nothing", () => {
  const unchanged = [
    "<b>bold</b> <!-- comment -->",
    "<div>\nblock\n</div>",
    "[a](JaVaScRiPt:alert(1)) [b](data:text/html,x) [c](/api/servers) [d](//example.com) [e](file:///notes) [f](#/cluster)",
    "<javascript:alert(1)> ![g](data:image/png;base64,AA) main.py",
    "[unused]: https://example.com/",
    "1.",
  ];
  const links = "![cat](https://example.com/cat.png) [![badge](https://example.com/b.svg)](https://example.com/ci)";
  return show([...unchanged, `${links} https://xn--e1a.example/a_b_c. [empty]()`], async (page) => {
    assert.deepEqual((await committed(page).allTextContents()).slice(0, -1), unchanged);
    const elements = await page
      .locator(".text :not(span)")
      .evaluateAll((all) => all.map((a) => [a.text, a.href, a.rel]));
    assert.deepEqual(elements, [
      ["cat", "https://example.com/cat.png", "noopener noreferrer"],
      ["badge", "https://example.com/ci", "noopener noreferrer"],
      ["https://xn--e1a.example/a_b_c", "https://xn--e1a.example/a_b_c", "noopener noreferrer"],
    ]);
  });
});

test("code reads left to right inside right-to-left text", () =>
  show(["مرحبا `--flag=1;` هنا\n\n```\n// تعليق\nrun(1);\n```\n\n- بند\n\nEnglish\n\nשלום"], async (page) => {
    const directions = await committed(page).evaluate((text) =>
      [...text.querySelectorAll("*"), text].map(
        (element) => `${element.localName} ${getComputedStyle(element).direction}`,
      ),
    );
    assert.deepEqual(directions, ["p rtl", "code ltr", "pre ltr", "ul rtl", "li rtl", "p ltr", "div rtl"]);
    const [dash, semicolon] = await page.locator(".text code").evaluate(({ firstChild }) =>
      [0, 8].map((start) => {
        const range = new Range();
        range.setStart(firstChild, start);
        range.setEnd(firstChild, start + 1);
        return range.getBoundingClientRect().x;
      }),
    );
    assert.ok(dash < semicolon);
    await inspect(page, "right-to-left");
  }));

test("a text that is too long, too deep or too complex is shown as written", () => {
  const texts = [
    `${"> ".repeat(200)}deep`,
    `${"- ".repeat(200)}deep`,
    `${"*a ".repeat(1000)}deep${" a*".repeat(1000)}`,
    `${"|a".repeat(250)}|\n${"|-".repeat(250)}|\n${"b\n".repeat(250)}end`,
    "*a* ".repeat(2500).trim(),
    "[a](https://example.com) ".repeat(550).trim(),
    `${"[".repeat(7000)}a${"]".repeat(7000)}`,
    "[a](".repeat(3500),
    `**long** ${"word ".repeat(20_000)}end`,
  ];
  return show(texts, async (page) => {
    assert.deepEqual(await committed(page).allTextContents(), texts);
    assert.equal(await page.locator(".text *").count(), 0);
  });
});

test("a streamed message shows an open fence as code, and keeps its finished blocks", async () => {
  const channel = await cluster.channel();
  await cluster.request(`${channel.path}/messages`, {
    username: "ada",
    message: "First\n\n```js\none",
    streaming: true,
  });
  await browse(browser, linkTo(channel), async (page) => {
    await see(committed(page).locator("pre"), "one");
    await page.getByText("First").selectText();
    await append(channel, 1, 0, "\ntwo\n```\n**Last**", true);
    await see(committed(page).locator("strong"), "Last");
    assert.equal(await committed(page).locator("pre").textContent(), "one\ntwo");
    assert.equal(await page.evaluate(() => String(getSelection())), "First");
  });
});
