"""The main module of a process that a submitted function starts with spawn or forkserver.

On the submitter's machine, such a process imports the script again. The script may not exist on the
node, so this module loads the script's definitions from the call file instead.
"""

if __name__ == "__mp_main__":
    from llmos._worker import load_definitions as _load_definitions

    _load_definitions(globals())
