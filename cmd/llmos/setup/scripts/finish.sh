# Records that a new daemon is healthy. Arguments: SECONDS KIND.
lock "$1"
rm -f "$unfinished-$2"
