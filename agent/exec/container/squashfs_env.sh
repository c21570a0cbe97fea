# shellcheck shell=sh
# Apptainer sources this file before it applies the job's variables. Enroot stores the variables of an
# image in /etc/environment, without quoting, and the entrypoint in /etc/rc.
if [ -f /etc/rc ] && [ -f /etc/environment ]; then
  while read -r llmos_line || [ -n "$llmos_line" ]; do
    case ${llmos_line%%=*} in
      "$llmos_line" | "" | [0-9]* | *[!A-Za-z0-9_]* | HOME | UID | GID | EUID) ;;
      *) export "${llmos_line?}" ;;
    esac
  done </etc/environment
  unset llmos_line
fi
export LD_LIBRARY_PATH="${LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}/.singularity.d/libs"
