"""Prints the API reference of the Python SDK as Markdown: python_api.py PACKAGE_DIRECTORY.

The script parses the sources without importing them, so it needs neither PyTorch nor JAX. It fails if
a public name has no docstring. A docstring is Markdown, except that "::" introduces indented Python code.
"""

from __future__ import annotations

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

MAX_SIGNATURE_WIDTH = 100


class Module:
    """A parsed source file of the package."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.tree = ast.parse(path.read_text(encoding="utf-8"))
        self.definitions = {n.name: n for n in self.tree.body if isinstance(n, (ast.FunctionDef, ast.ClassDef))}
        self.assignments = {ast.unparse(n.targets[0]): n.value for n in self.tree.body if isinstance(n, ast.Assign)}

    def public_names(self) -> list[str]:
        """Returns the names in __all__, or else the definitions without a leading underscore."""
        exported = self.assignments.get("__all__")
        names = ast.literal_eval(exported) if exported else [name for name in self.definitions if not name.startswith("_")]
        return sorted(names, key=lambda name: (name[0].isupper(), name))

    def find(self, name: str) -> tuple[Module, ast.FunctionDef | ast.ClassDef]:
        """Returns the definition of a name and its module, following imports within the package."""
        if name in self.definitions:
            return self, self.definitions[name]
        for node in ast.walk(self.tree):
            if isinstance(node, ast.ImportFrom) and node.level == 1 and any(alias.name == name for alias in node.names):
                return Module(self.path.with_name(f"{node.module}.py")).find(name)
        sys.exit(f"{self.path.name} exports {name}, which is not a function or a class")

    def source(self, node: ast.AST) -> str:
        """Returns the source of a node, with the module's Union aliases expanded."""
        text = ast.unparse(node)
        for name, value in self.assignments.items():
            if ast.unparse(value).startswith("Union["):
                text = re.sub(rf"\b{name}\b", ast.unparse(value), text)
        return text.replace("'", '"')

    def signature(self, function: ast.FunctionDef) -> str:
        """Returns the function's signature, with one parameter per line if the signature is long."""
        parameters: list[str] = []
        for part in self.source(function.args).split(", "):
            if parameters and parameters[-1].count("[") > parameters[-1].count("]"):  # the comma is inside a type
                part = f"{parameters.pop()}, {part}"
            parameters.append(part)
        parameters = [re.sub(r"(: .*)=", r"\1 = ", p) for p in parameters if p]
        returns = f" -> {self.source(function.returns)}" if function.returns else ""
        line = f"def {function.name}({', '.join(parameters)}){returns}: ..."
        if len(line) <= MAX_SIGNATURE_WIDTH:
            return line
        return f"def {function.name}(\n" + "".join(f"    {p},\n" for p in parameters) + f"){returns}: ..."


def markdown(name: str, docstring: str | None) -> str:
    """Converts the docstring of a public name to Markdown."""
    if not docstring:
        sys.exit(f"{name} is public but has no docstring")
    return re.sub(r"::\n\n((?:    .*\n|\n(?=    ))+)", lambda m: f":\n\n{python_block(textwrap.dedent(m[1]))}\n", docstring + "\n").strip()


def python_block(code: str) -> str:
    return f"```python\n{code.strip()}\n```"


def is_local_assignment(node: ast.stmt) -> bool:
    """Reports whether a statement of a method assigns a local variable."""
    return isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name)


def attributes(module: Module, body: list[ast.stmt]) -> Iterator[tuple[str, str, str | None]]:
    """Yields the name, type and docstring of each attribute that a class body or its __init__ assigns."""
    for node, following in zip(body, [*body[1:], None]):
        if isinstance(node, ast.FunctionDef) and node.name == "__init__":
            yield from attributes(module, [n for n in node.body if not is_local_assignment(n)])
        elif isinstance(node, (ast.Assign, ast.AnnAssign)):
            target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
            text = following.value.value if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant) else None
            annotation = module.source(node.annotation) if isinstance(node, ast.AnnAssign) else ""
            yield ast.unparse(target).removeprefix("self."), annotation, inspect.cleandoc(text) if isinstance(text, str) else None


def describe_class(module: Module, node: ast.ClassDef) -> Iterator[str]:
    """Yields the paragraphs that describe a class and its public members."""
    methods = [n for n in node.body if isinstance(n, ast.FunctionDef)]
    header = f"class {node.name}({', '.join(map(module.source, node.bases))}):".replace("():", ":")
    constructors = [textwrap.indent(module.signature(m), "    ") for m in methods if m.name == "__init__"]
    if constructors:
        yield python_block(f"{header}\n{constructors[0]}")
    elif node.bases:
        yield python_block(f"{header} ...")
    yield markdown(node.name, ast.get_docstring(node))

    members = list(attributes(module, node.body))
    for method in methods[:]:
        if "property" in map(ast.unparse, method.decorator_list):
            members.append((method.name, module.source(method.returns) if method.returns else "", ast.get_docstring(method)))
            methods.remove(method)
    rows = [
        f"| `{name}{annotation and ': '}{annotation}` | {' '.join(markdown(f'{node.name}.{name}', text).split())} |"
        for name, annotation, text in members
        if not name.startswith("_")
    ]
    if rows:
        yield "\n".join(["| Attribute | Description |", "|---|---|", *rows])

    for method in methods:
        if not method.name.startswith("_"):
            yield f"#### {node.name}.{method.name}"
            yield from describe_function(module, method)


def describe_function(module: Module, node: ast.FunctionDef) -> Iterator[str]:
    decorators = "".join(f"@{ast.unparse(d)}\n" for d in node.decorator_list)
    yield python_block(decorators + module.signature(node))
    yield markdown(node.name, ast.get_docstring(node))


def describe_module(module: Module, name: str) -> Iterator[str]:
    yield f"## Module {name}"
    yield markdown(name, ast.get_docstring(module.tree))
    for member in module.public_names():
        home, node = module.find(member)
        yield f"### {name}.{member}"
        yield from describe_class(home, node) if isinstance(node, ast.ClassDef) else describe_function(home, node)


def main() -> None:
    package = Path(sys.argv[1])
    paragraphs = list(describe_module(Module(package / "__init__.py"), package.name))
    for path in sorted(package.glob("[!_]*.py")):
        paragraphs += describe_module(Module(path), f"{package.name}.{path.stem}")
    print("\n\n".join(paragraphs))


if __name__ == "__main__":
    main()
