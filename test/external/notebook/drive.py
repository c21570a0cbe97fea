"""Asks a Jupyter server as its own pages do: the kernels by REST, what they run by a WebSocket. Called by notebook_test.go:

    drive.py ADDRESS TOKEN new CODE        starts a kernel and prints its ID, then what the code prints
    drive.py ADDRESS TOKEN KERNEL CODE     the same in a kernel that is there"""

import json
import sys
import urllib.request
import uuid

import websocket

address, token, kernel, code = sys.argv[1:]


def ask(method: str, path: str) -> object:
    asked = urllib.request.Request(f"{address}{path}", method=method, headers={"Authorization": f"token {token}"})
    with urllib.request.urlopen(asked, timeout=30) as answer:
        return json.load(answer)


def message(kind: str, content: dict) -> dict:
    header = {"msg_id": uuid.uuid4().hex, "msg_type": kind, "username": "", "session": uuid.uuid4().hex, "version": "5.3", "date": ""}
    return {"header": header, "parent_header": {}, "metadata": {}, "content": content, "channel": "shell", "buffers": []}


if kernel == "new":
    kernel = ask("POST", "/api/kernels")["id"]
elif kernel not in [there["id"] for there in ask("GET", "/api/kernels")]:
    sys.exit(f"kernel {kernel} is gone")
print(kernel)
channels = websocket.create_connection(f"ws{address[4:]}/api/kernels/{kernel}/channels", header=[f"Authorization: token {token}"], timeout=120)
sent = message("execute_request", {"code": code, "silent": False, "store_history": True, "user_expressions": {}, "allow_stdin": False, "stop_on_error": True})
channels.send(json.dumps(sent))
while True:
    got = json.loads(channels.recv())
    if got["parent_header"].get("msg_id") != sent["header"]["msg_id"]:
        continue
    if got["msg_type"] == "stream":
        print(got["content"]["text"], end="")
    elif got["msg_type"] == "error":
        sys.exit("\n".join(got["content"]["traceback"]))
    elif got["msg_type"] == "status" and got["content"]["execution_state"] == "idle":
        break
channels.close()
