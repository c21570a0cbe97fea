"""The SDK's release number."""

__version__ = "0.11.0"  # make docs copies the number from the file VERSION
