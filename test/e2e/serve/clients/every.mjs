// Goes through every call of OpenAI's client for Node that an engine can answer, as every.py does by the one for Python, and prints
// the same JSON. LLMOS_OPENAI names the folder in which the client is installed.
import { createRequire } from "node:module";

const { default: OpenAI, AzureOpenAI, toFile } = createRequire(`${process.env.LLMOS_OPENAI}/`)("openai");

const model = "org/scribe";
const client = new OpenAI();
const said = {};

// note keeps what a call gives, or how it fails.
async function note(name, call) {
  try {
    said[name] = (await call()) ?? null;
  } catch (err) {
    said[name] = `${err.constructor.name}: ${err.message}`;
  }
}

async function all(list, pick = (x) => x) {
  const out = [];
  for await (const x of await list) out.push(pick(x));
  return out.filter((x) => x !== undefined && x !== null && x !== "");
}

const messages = (content) => [{ role: "user", content }];
const chat = (text, more = {}) => client.chat.completions.create({ model, messages: messages(text), ...more });

async function chats() {
  await note("chat", async () => (await chat("hello")).choices[0].message.content);
  await note("chat, streamed", () => all(chat("hello", { stream: true }), (c) => c.choices[0].delta.content));
  await note("chat, usage of a stream", () => all(chat("hello", { stream: true, stream_options: { include_usage: true } }), (c) => c.usage?.total_tokens));
  const tools = [{ type: "function", function: { name: "weather", parameters: { type: "object", properties: { city: { type: "string" } } } } }];
  await note("tools", async () => {
    const f = (await chat("hello", { tools })).choices[0].message.tool_calls[0].function;
    return [f.name, f.arguments];
  });
  await note("tools, streamed", () => all(chat("hello", { tools, stream: true }), (c) => c.choices[0].delta.tool_calls?.[0].function.name));
  const stored = (await chat("keep this", { store: true })).id;
  await note("chat.retrieve", async () => (await client.chat.completions.retrieve(stored)).choices[0].message.content);
  await note("chat.messages", () => all(client.chat.completions.messages.list(stored), (m) => m.id));
  await note("chat.update", async () => (await client.chat.completions.update(stored, { metadata: { a: "b" } })).metadata);
  await note("chat.delete", async () => (await client.chat.completions.delete(stored)).deleted);
  await note("completions", async () => (await client.completions.create({ model, prompt: "Once" })).choices[0].text);
  await note("completions, streamed", async () => (await all(client.completions.create({ model, prompt: "Once", stream: true }), (c) => c.choices[0].text)).join(""));
}

async function responses() {
  const respond = (input, more = {}) => client.responses.create({ model, input, ...more });
  const first = await respond("one");
  await note("responses", () => first.output_text);
  await note("responses, streamed", async () => (await all(respond("one", { stream: true }), (e) => (e.type === "response.output_text.delta" ? e.delta : ""))).join(""));
  await note("responses, going on", async () => (await respond("two", { previous_response_id: first.id })).output_text);
  await note("responses.retrieve", async () => (await client.responses.retrieve(first.id)).output_text);
  await note("responses.retrieve, streamed", async () =>
    (await all(client.responses.retrieve(first.id, { stream: true }), (e) => (e.type === "response.output_text.delta" ? e.delta : ""))).join(""));
  await note("responses.input_items", () => all(client.responses.inputItems.list(first.id), (i) => i.id));
  await note("responses.cancel", async () => (await client.responses.cancel((await respond("long", { background: true })).id)).status);
  await note("responses.delete", async () => ((await client.responses.delete(first.id)), ""));
  await note("responses.input_tokens", async () => (await client.responses.inputTokens.count({ model, input: "four" })).input_tokens);
}

async function others() {
  await note("embeddings", async () => (await client.embeddings.create({ model, input: ["a", "bcd"] })).data.map((e) => e.embedding));
  await note("embeddings, as numbers", async () => (await client.embeddings.create({ model, input: "a", encoding_format: "float" })).data[0].embedding);
  await note("models", () => all(client.models.list(), (m) => m.id));
  await note("models.retrieve", async () => (await client.models.retrieve(model)).id);
  await note("transcriptions", async () => (await client.audio.transcriptions.create({ file: await toFile(Buffer.from("12345"), "a.wav"), model })).text);
  await note("translations", async () => (await client.audio.translations.create({ file: await toFile(Buffer.from("1234567"), "a.wav"), model })).text);
  await note("speech", async () => (await client.audio.speech.create({ model, voice: "alloy", input: "hello" })).text());
  await note("images.edit", async () => (await client.images.edit({ image: await toFile(Buffer.from("123"), "a.png"), prompt: "a dog", model })).data[0].b64_json);
  await note("images", async () => (await client.images.generate({ model, prompt: "a cat" })).data[0].b64_json);
  await note("moderations", async () => (await client.moderations.create({ model, input: "bad" })).results[0].flagged);
}

async function files() {
  const lines = ["one", "wrong", "two"].map((n) => ({ custom_id: n, method: "POST", url: "/v1/chat/completions", body: { model, messages: messages(n) } }));
  const upload = async (text, name) => client.files.create({ file: await toFile(Buffer.from(text), name), purpose: "batch" });
  const file = await upload(lines.map((l) => JSON.stringify(l)).join("\n"), "in.jsonl");
  await note("files.retrieve", async () => [(await client.files.retrieve(file.id)).filename, file.purpose, file.status]);
  await note("files.list", async () => (await all(client.files.list(), (f) => f.id)).includes(file.id));
  const content = async (id) => (await (await client.files.content(id)).text()).trim().split("\n");
  await note("files.content", async () => (await content(file.id)).length);
  const ended = async (batch) => {
    while (!["completed", "failed", "expired", "cancelled"].includes(batch.status)) {
      await new Promise((go) => setTimeout(go, 100));
      batch = await client.batches.retrieve(batch.id);
    }
    return batch;
  };
  const create = (id, at = client) => at.batches.create({ input_file_id: id, endpoint: "/v1/chat/completions", completion_window: "24h", metadata: { for: "test" } });
  const other = new OpenAI({ baseURL: process.env.LLMOS_OTHER_DOOR });
  await note("files, at another gateway", async () => [
    (await (await other.files.content(file.id)).text()).trim().split("\n").length, (await all(other.files.list(), (f) => f.id)).includes(file.id)]);
  const batch = await ended(await create(file.id, other));
  const counts = batch.request_counts;
  await note("batches", () => [batch.status, counts.total, counts.completed, counts.failed, batch.metadata.for]);
  await note("batches, answers", async () =>
    (await content(batch.output_file_id)).map((l) => JSON.parse(l)).map((a) => [a.custom_id, a.response.body.choices[0].message.content]).sort());
  await note("batches, errors", async () => JSON.parse((await content(batch.error_file_id))[0]).custom_id);
  await note("batches.list", async () => (await all(client.batches.list({ limit: 1 }), (b) => b.id)).includes(batch.id));
  const bad = await upload("{}\n", "bad.jsonl");
  await note("batches, a bad line", async () => (await ended(await create(bad.id))).errors.data.map((e) => [e.line, e.message])[0]);
  await note("batches.cancel", () => client.batches.cancel(batch.id));
  await note("files.delete", async () => (await client.files.delete(file.id)).deleted);
  await note("files.delete, again", async () => (await client.files.delete(file.id)).deleted);
}

async function failures() {
  await note("a model that is not there", () => client.chat.completions.create({ model: "none", messages: messages("x") }));
  await note("a wrong key", () => new OpenAI({ apiKey: "wrong" }).models.list());
  await note("a wrong request", () => chat("wrong"));
  await note("busy at first", async () => (await chat(`busy, says ${process.argv[2]}`)).choices[0].message.content.slice(0, 9));
  await note("a request's ID", async () => (await chat("hello"))._request_id.slice(0, 4));
}

// The same package has a client that writes addresses as Azure does.
async function azure() {
  const other = new AzureOpenAI({ baseURL: `${new URL(client.baseURL).origin}/openai`, apiVersion: "2024-10-21", apiKey: client.apiKey });
  await note("azure", async () => (await other.chat.completions.create({ model, messages: messages("hello") })).choices[0].message.content);
  await note("azure, embeddings", async () => (await other.embeddings.create({ model, input: "a" })).data[0].embedding);
  await note("azure, models", () => all(other.models.list(), (m) => m.id));
}

for (const part of [chats, responses, others, files, failures, azure]) await part();
console.log(JSON.stringify(said));
