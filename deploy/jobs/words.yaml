# Counts the words of an artifact of texts, each of three tasks in its part, and leaves what it found
# as new artifacts: word-counts-0, word-counts-1 and word-counts-2.
#
#   llmos data push docs texts
#   llmos run --wait words.yaml
#   llmos data pull word-counts-0
name: words
count: 3
inputs:
  - {artifact: texts, shard: by-rank}
outputs:
  - {path: counts.txt, artifact: word-counts, ranks: each}
command: |
  find "$LLMOS_INPUTS/texts" -type f -exec cat {} + | tr -cs 'A-Za-z' '\n' | tr A-Z a-z | sort | uniq -c | sort -rn > counts.txt
  echo "rank $RANK has found $(wc -l < counts.txt) words"
