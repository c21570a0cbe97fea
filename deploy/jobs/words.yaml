# Counts the words in the artifact `texts`. Each of the three tasks reads one shard of the files, and
# stores its counts as a new artifact: word-counts-0, word-counts-1 or word-counts-2.
#
#   llmos data push docs texts
#   llmos run --wait deploy/jobs/words.yaml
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
