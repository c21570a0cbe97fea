"""Writes the archive of the container image.

    image_archive.py ARCH VERSION OUTPUT LAYER.tar...

The archive is an OCI image layout that also has Docker's manifest.json, so Docker, Podman and containerd can load it.
"""

import gzip
import hashlib
import io
import json
import sys
import tarfile
import time
from pathlib import Path

MEDIA_TYPE = "application/vnd.oci.image."

ENVIRONMENT = [
    # Some device plugins mount the NVIDIA driver in /usr/local/nvidia and do not run ldconfig.
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/nvidia/bin",
    "LD_LIBRARY_PATH=/usr/local/nvidia/lib64",
    # NVIDIA's runtime hook mounts CUDA for "compute" and NVML for "utility". The image must not set
    # NVIDIA_VISIBLE_DEVICES, or a container that requests no GPU would receive GPUs.
    "NVIDIA_DRIVER_CAPABILITIES=compute,utility",
    "LANG=C.UTF-8",
]


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def blob_path(data: bytes) -> str:
    return "blobs/" + digest(data).replace(":", "/")


def descriptor(kind: str, data: bytes) -> dict[str, object]:
    return {"mediaType": MEDIA_TYPE + kind, "digest": digest(data), "size": len(data)}


def encode(value: object) -> bytes:
    return json.dumps(value).encode()


def archive_files(arch: str, version: str, layers: list[bytes]) -> dict[str, bytes]:
    """Returns the content of each file in the archive, by path."""
    tag = version.replace("+", "_")  # A tag cannot contain "+".
    name = f"localhost/llmos:{tag}"
    config = encode({
        "architecture": arch,
        "os": "linux",
        "created": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "config": {
            "User": "10001:10001",
            "Entrypoint": ["llmos"],
            "WorkingDir": "/usr/lib/llmos",
            "Env": ENVIRONMENT,
            "Labels": {"org.opencontainers.image.title": "llmos", "org.opencontainers.image.version": version},
        },
        "rootfs": {"type": "layers", "diff_ids": [digest(layer) for layer in layers]},
    })
    compressed = [gzip.compress(layer, compresslevel=4, mtime=0) for layer in layers]
    manifest = encode({
        "schemaVersion": 2,
        "mediaType": MEDIA_TYPE + "manifest.v1+json",
        "config": descriptor("config.v1+json", config),
        "layers": [descriptor("layer.v1.tar+gzip", layer) for layer in compressed],
    })
    names = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name}
    return {
        "oci-layout": encode({"imageLayoutVersion": "1.0.0"}),
        "index.json": encode({"schemaVersion": 2, "manifests": [{**descriptor("manifest.v1+json", manifest), "annotations": names}]}),
        "manifest.json": encode([{"Config": blob_path(config), "RepoTags": [name], "Layers": [blob_path(layer) for layer in compressed]}]),
        **{blob_path(blob): blob for blob in (manifest, config, *compressed)},
    }


def main() -> None:
    arch, version, output, *layers = sys.argv[1:]
    files = archive_files(arch, version, [Path(layer).read_bytes() for layer in layers])
    with tarfile.open(output, "w") as archive:
        for path, data in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))


if __name__ == "__main__":
    main()
