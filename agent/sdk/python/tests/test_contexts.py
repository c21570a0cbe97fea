"""The SDK selects the same client directory and context as the CLI."""

from __future__ import annotations

import json
import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from llmos import LlmosError
from llmos._credentials import context_dir


class ContextTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        self.west = self.root / "contexts/c-2"
        self.west.mkdir(parents=True)
        (self.root / "client.json").write_text(json.dumps({"cluster_id": "c-1"}))
        (self.root / "context.json").write_text(json.dumps({"name": "stale", "cluster_id": "c-0"}))
        (self.west / "client.json").write_text(json.dumps({"cluster_id": "c-2"}))
        (self.west / "context.json").write_text(json.dumps({"name": "west", "cluster_id": "c-2"}))

    def selected_directory(self, context: str = "") -> object:
        with mock.patch.dict(os.environ, {"LLMOS_CLIENT_DIR": str(self.root), "LLMOS_CONTEXT": context}):
            return context_dir()

    def test_current_context(self) -> None:
        self.assertEqual(self.selected_directory(), self.root)
        (self.root / "current-context").write_text("c-2\n")
        self.assertEqual(self.selected_directory(), self.west)
        self.assertEqual(self.selected_directory("default"), self.root)

    def test_name_or_cluster_id(self) -> None:
        self.assertEqual(self.selected_directory("west"), self.west)
        self.assertEqual(self.selected_directory("c-2"), self.west)
        with self.assertRaises(LlmosError):
            self.selected_directory("stale")

    def test_platform_defaults(self) -> None:
        for platform, want in (("linux", "/h/.config/llmos"), ("darwin", "/h/Library/Application Support/llmos"), ("win32", "/a/llmos")):
            with mock.patch.dict(os.environ, {"HOME": "/h", "APPDATA": "/a"}, clear=True), mock.patch("sys.platform", platform):
                self.assertEqual(context_dir(), Path(want))
