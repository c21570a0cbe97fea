# Deletes the staged binary. Argument: SECONDS.
lock "$1"
rm -f "$staged"
