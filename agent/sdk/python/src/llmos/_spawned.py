"""The main module of a process that a submitted function starts with spawn or forkserver.

Such a process normally imports the main script again. The submitting script may not exist on the
node, so this module loads the script's functions and classes from the call file instead.
"""

if __name__ == "__mp_main__":
    from llmos._worker import load_definitions as _load_definitions

    _load_definitions(globals())
