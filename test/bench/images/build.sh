#!/bin/bash
# build.sh DIR builds the layers of the benchmark's images in DIR, as root. It keeps the layers that exist.
# The first image has base, settings-1 and conda-1. The rebuilt image has base, settings-2 and conda-2.
set -euo pipefail
mkdir -p "$1"
cd "$1"
root=$PWD/root

# layer NAME COMMAND... runs the command, which fills $root, and packs the result.
layer() {
  [ -e "$1.tar.gz" ] && return
  echo "building the layer $1" >&2
  rm -rf "$root"
  mkdir -m 755 "$root"
  "${@:2}"
  tar -C "$root" --numeric-owner --sort=name -c . | pigz >"$1.partial"
  mv "$1.partial" "$1.tar.gz"
  rm -rf "$root"
}

debian() {
  mmdebstrap --quiet --variant=minbase --aptopt='Acquire::Check-Valid-Until "false"' stable "$root"
  find "$root/dev" -mindepth 1 -delete
}

settings() {
  mkdir "$root/etc"
  echo "$1" >"$root/etc/image-version"
}

# conda installs the packages anew, as a Dockerfile does after a change to an earlier layer.
conda() {
  micromamba create --quiet --yes --always-copy --root-prefix "$PWD/mamba" --prefix "$root/opt/conda" --relocate-prefix /opt/conda \
    --channel conda-forge pytorch-cpu numpy
}

layer base debian
for version in 1 2; do
  layer "settings-$version" settings "$version"
  layer "conda-$version" conda
done
rm -rf mamba
