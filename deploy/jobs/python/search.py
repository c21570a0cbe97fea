"""Finds the paragraph of this repository's documentation that answers a question best.

    {"text": "how do I drain a node?"}  ->  {"file": "docs/admin/nodes.md", "line": 57, "text": "...", "score": 0.31}

A model small enough to read: words are weighed by how rare they are, and a paragraph and a question are
as near as the angle between them.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

WORD = re.compile(r"[a-z][a-z0-9]+")


@dataclass
class Paragraph:
    file: str
    line: int
    text: str
    weights: dict[str, float]


@dataclass
class Model:
    paragraphs: list[Paragraph]
    rarity: dict[str, float]

    def weigh(self, text: str) -> dict[str, float]:
        counts = Counter(stem(w) for w in WORD.findall(text.lower()))
        weights = {w: (1 + math.log(n)) * self.rarity.get(w, 0.0) for w, n in counts.items()}
        length = math.sqrt(sum(x * x for x in weights.values())) or 1.0
        return {w: x / length for w, x in weights.items()}


def stem(word: str) -> str:
    for ending in ("ing", "es", "ed", "s"):
        if word.endswith(ending) and len(word) > len(ending) + 2:
            return word.removesuffix(ending)
    return word


def load() -> Model:
    pages = [*sorted(Path().glob("*.md")), *sorted(Path("docs").rglob("*.md"))]
    paragraphs = [p for page in pages for p in split(page)]
    found = Counter(w for p in paragraphs for w in {stem(w) for w in WORD.findall(p.text.lower())})
    model = Model(paragraphs, {w: math.log(len(paragraphs) / n) for w, n in found.items()})
    for p in paragraphs:
        p.weights = model.weigh(p.text)
    return model


def split(path: Path) -> list[Paragraph]:
    out, start, lines = [], 1, path.read_text(encoding="utf-8").splitlines()
    for number, line in enumerate([*lines, ""], 1):
        if line.strip() or (number > 1 and lines[number - 2].startswith("#")):  # a heading belongs to what follows
            continue
        text = "\n".join(lines[start - 1 : number - 1]).strip()
        if text and "\n|" not in text and "```" not in text:  # tables and code answer no question
            out.append(Paragraph(str(path), start, text, {}))
        start = number + 1
    return out


def predict(model: Model, inputs: list[Any]) -> list[Any]:
    return [best(model, i["text"]) if isinstance(i, dict) and isinstance(i.get("text"), str)
            else ValueError('ask by {"text": "..."}') for i in inputs]


def best(model: Model, text: str) -> dict[str, Any]:
    asked = model.weigh(text)
    score, nearest = max(((sum(x * p.weights.get(w, 0.0) for w, x in asked.items()), p) for p in model.paragraphs), key=lambda x: x[0])
    return {"file": nearest.file, "line": nearest.line, "text": nearest.text, "score": round(score, 3)}
