# The nFPM configuration for the .deb and .rpm packages. `make packages` sets the environment
# variables. TREE is the directory of files to package, which is also the content of the .tar.gz.
name: llmos
arch: ${ARCH}
version: ${VERSION}
version_schema: none        # use the output of deploy/packages/version unchanged
section: admin
priority: optional
maintainer: The llmos authors <llmos@localhost>
license: Apache-2.0
description: |
  GPU cluster scheduler for training and serving models
  llmos is a single binary that runs training jobs and serves models on a
  cluster of GPU hosts.
overrides:
  deb:
    depends: [libc6 (>= 2.17)]
  rpm:
    depends: [glibc >= 2.17]
contents:
  - {src: "${TREE}/bin/llmos", dst: /usr/bin/llmos, expand: true}
  - {src: "${TREE}/bin/llmos-gpu-check", dst: /usr/bin/llmos-gpu-check, expand: true}
  - {src: "${TREE}/test/gpu", dst: /usr/lib/llmos/test/gpu, type: tree, expand: true}
  - {src: "${TREE}/bin/charlm", dst: /usr/lib/llmos/bin/charlm, expand: true}
  - {src: "${TREE}/docs", dst: /usr/lib/llmos/docs, type: tree, expand: true}
  - {src: "${TREE}/deploy/jobs", dst: /usr/lib/llmos/deploy/jobs, type: tree, expand: true}
  - {src: "${TREE}/deploy/pools", dst: /usr/lib/llmos/deploy/pools, type: tree, expand: true}
  - {src: "${TREE}/deploy/watch", dst: /usr/lib/llmos/deploy/watch, type: tree, expand: true}
  - {src: "${TREE}/README.md", dst: /usr/lib/llmos/README.md, expand: true}
  - {src: "${TREE}/CHANGELOG.md", dst: /usr/lib/llmos/CHANGELOG.md, expand: true}
  - {src: "${TREE}/THIRD_PARTY_NOTICES", dst: /usr/lib/llmos/THIRD_PARTY_NOTICES, expand: true}
  - {src: "${TREE}/LICENSE", dst: /usr/share/doc/llmos/copyright, expand: true}
  - {src: "${TREE}/deploy/systemd/*.service", dst: /usr/lib/systemd/system/, expand: true}
scripts:
  postinstall: deploy/packages/installed.sh
  preremove: deploy/packages/removed.sh
