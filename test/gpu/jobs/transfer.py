"""Sends data between a job and its service: transfer.py job|service MODE ARGUMENT.

hostid        only compares the NCCL host IDs
ucx PROGRAM   runs PROGRAM, which is the path of ucx_perftest; both tasks must be on one host
nccl          runs ranks.py
"""

import http.client
import http.server
import json
import os
import subprocess
import sys
from typing import Optional

from probe import TIMEOUT, retry
from verdicts import require

side, mode, argument = sys.argv[1:]


def nccl_setting(name: str) -> Optional[str]:
    """Returns a setting from the environment, or else from the file that NCCL_CONF_FILE names."""
    if name in os.environ:
        return os.environ[name]
    try:
        with open(os.environ.get("NCCL_CONF_FILE", "")) as file:
            lines = file.read().splitlines()
    except OSError:  # NCCL ignores a file that it cannot read
        return None
    for line in lines:
        key, _, value = line.partition("=")
        if key == name:
            return value
    return None


host_id = nccl_setting("NCCL_HOSTID")
node = os.environ.get("LLMOS_NODE_NAME")


def start_rank(rank: int, host: str, port: str) -> "subprocess.Popen[bytes]":
    script = os.path.join(os.path.dirname(__file__), "ranks.py")
    env = dict(os.environ, RANK=str(rank), WORLD_SIZE="2", MASTER_ADDR=host, MASTER_PORT=port)
    return subprocess.Popen([sys.executable, script], env=env)


def send_with_ucx(port: str) -> None:
    # With "-E sleep", the transfer also needs UCX's wakeup events.
    command = [argument, "127.0.0.1", "-p", port, "-t", "tag_lat", "-s", "1048576", "-n", "5", "-w", "1", "-E", "sleep"]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT)
    if "Connection refused" in result.stdout:
        raise ConnectionRefusedError(result.stdout)
    require(result.returncode == 0, result.stdout)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps({"host_id": host_id, "node": node, "port": os.environ["MASTER_PORT"]})
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())


def run_service() -> None:
    port = os.environ["MASTER_PORT"]
    if mode == "ucx":
        subprocess.Popen([argument, "-p", port])
    elif mode == "nccl":
        start_rank(0, "127.0.0.1", port)
    address = ("", int(os.environ["LLMOS_PORT_HTTP"]))
    http.server.ThreadingHTTPServer(address, Handler).serve_forever()


def run_job() -> None:
    connection = http.client.HTTPConnection(os.environ["LLMOS_SERVICE_ADDRS_PEER"], timeout=TIMEOUT)
    connection.request("GET", "/")
    service = json.load(connection.getresponse())
    print(f"the job runs on node {node}, and its service on node {service['node']}", flush=True)
    if mode == "ucx":
        retry(lambda: send_with_ucx(service["port"]))
    elif mode == "nccl":
        rank = start_rank(1, connection.host, service["port"])
        sys.exit(rank.wait())
    else:
        require(service["host_id"] != host_id, f"both tasks have the host ID {host_id}")


if side == "service":
    run_service()
else:
    run_job()
