// Asks a model by OpenAI's client for Node, as ask.py does by the one for Python: the same questions,
// and the same JSON. The client finds the door and the key in OPENAI_BASE_URL and OPENAI_API_KEY, and
// LLMOS_OPENAI names the folder in which it is installed.
import { createRequire } from "node:module";

const { default: OpenAI } = createRequire(`${process.env.LLMOS_OPENAI}/`)("openai");

const model = "smollm2";
const questions = ["What is the capital of Japan?", "What is the capital of France?"];
const texts = ["A cat sleeps on the sofa.", "A kitten naps on the couch.", "Interest rates rose in May."];

const client = new OpenAI({ maxRetries: 0 });
const ask = (question, more = {}) =>
  client.chat.completions.create({ model, messages: [{ role: "user", content: question }], temperature: 0, max_tokens: 30, ...more });

const answers = [];
for (const question of questions) answers.push(await ask(question));
const pieces = [];
for await (const chunk of await ask(questions[0], { stream: true })) pieces.push(chunk.choices[0]?.delta.content ?? "");
const vectors = (await client.embeddings.create({ model, input: texts })).data.map((e) => e.embedding);
const near = (a, b) => a.reduce((sum, x, i) => sum + x * b[i], 0) / Math.hypot(...a) / Math.hypot(...b);
const unknown = await client.chat.completions
  .create({ model: "no-such-model", messages: [{ role: "user", content: "Hello" }] })
  .then(() => "", (err) => { if (err instanceof OpenAI.NotFoundError) return err.message; throw err; });
const models = [];
for await (const m of client.models.list()) models.push(m.id);

console.log(JSON.stringify({
  models,
  answers: answers.map((a) => a.choices[0].message.content),
  tokens: answers.map((a) => a.usage.completion_tokens),
  streamed: pieces.join(""),
  pieces: pieces.filter(Boolean).length,
  alike: near(vectors[0], vectors[1]),
  unlike: near(vectors[0], vectors[2]),
  unknown,
}));
