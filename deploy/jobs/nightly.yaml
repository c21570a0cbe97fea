# A cron job that runs at 03:00 Berlin time from Monday to Friday. llmos skips a run if the previous
# run is still active. The schedule's fields are minute, hour, day of month, month and day of week.
#
#   llmos run deploy/jobs/nightly.yaml
#   llmos ps                                # show when the next run starts
#   llmos stop nightly                      # stop scheduling new runs
name: nightly
cron: {schedule: "0 3 * * mon-fri", time_zone: Europe/Berlin, overlap: skip}
command: echo "the evaluation of $(date -u +%F) would run here"
resources: {cpu: 100m, memory: 32Mi}
time_limit: 2h
priority: low
