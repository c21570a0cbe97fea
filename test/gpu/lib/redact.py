"""Copies standard input to standard output without secrets: redact.py FILE.

FILE lists the known secrets, one on each line. Text that looks like a credential is also removed.
"""

import os
import re
import sys

MASK = "REDACTED"
SECRET_NAME = r"[\w-]*(?:token|secret|password|passwd|credentials?|(?:api|access|admin|private)[_-]?key)"
# In each pattern, group 1 is the text before the secret.
PATTERNS = [
    r"(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\n\n|\Z)",
    r"()\b(?:llmos\d\.c-|sk-|hf_|ghp_|nvapi-)[\w.-]{16,}",
    r"(?i)(\b(?:bearer|authorization: basic) )[\w.~+/=-]{8,}",
    r"(://)[^\s/@]+(?=@)",
    r"(?i)([?&][\w-]*(?:signature|sig|key)=)[^\s&]+",
    rf"(?i)(--{SECRET_NAME} )[^\s-]\S*",
    rf"""(?i)(\b{SECRET_NAME}(?:=|["']: ?)\[?["']?)[^\s"',\]]+""",
]


def redact(text: str, secrets: list[str]) -> str:
    for secret in sorted(secrets, key=len, reverse=True):
        text = text.replace(secret, MASK)
    for pattern in PATTERNS:
        text = re.sub(pattern, lambda match: match[1] + MASK, text)
    return text


def main() -> None:
    with open(sys.argv[1]) as file:
        secrets = file.read().split()
    secrets += [value for name, value in os.environ.items() if len(value) >= 8 and re.fullmatch(SECRET_NAME, name, re.IGNORECASE)]
    sys.stdout.buffer.write(redact(sys.stdin.buffer.read().decode(errors="replace"), secrets).encode())


if __name__ == "__main__":
    main()
