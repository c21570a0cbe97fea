"""The startup probe of a server. A rolling update continues only after the restarted server is a voter and has a leader."""

import sys

import local_server


def main() -> None:
    try:
        status = local_server.local_status()
    except local_server.CommandError as error:
        sys.exit(str(error))
    if not status["leader_id"]:
        sys.exit("the cluster has no leader")
    if not any(server["id"] == status["server_id"] and server["voter"] for server in status["servers"]):
        sys.exit("this server is not a voter yet")


if __name__ == "__main__":
    main()
