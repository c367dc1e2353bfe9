"""image.py ROOT VERSION ARCHITECTURE FILE: packs a file system as an OCI image archive.

The image gets the settings of the last stage of deploy/Dockerfile. The archive also has the
manifest.json that `docker load` needs.
"""

import gzip
import hashlib
import io
import json
import os
import sys
import tarfile
import time
from pathlib import Path
from typing import Any

DOCKERFILE = Path(__file__).parent.parent / "deploy" / "Dockerfile"
MEDIA_TYPE = "application/vnd.oci.image."


def settings() -> dict[str, Any]:
    """Translates the Dockerfile's last stage into the `config` object of an image."""
    found: dict[str, Any] = {}
    for line in DOCKERFILE.read_text().rpartition("\nFROM ")[2].splitlines()[1:]:
        instruction, _, value = line.partition(" ")
        match instruction:
            case "" | "#" | "COPY":
                pass
            case "ENV":
                found.setdefault("Env", []).append(value)
            case "USER":
                found["User"] = value
            case "WORKDIR":
                found["WorkingDir"] = value
            case "ENTRYPOINT" | "CMD":
                found[instruction.capitalize()] = json.loads(value)
            case "EXPOSE":
                found["ExposedPorts"] = {f"{port}/tcp": {} for port in value.split()}
            case "VOLUME":
                found["Volumes"] = {value: {}}
            case _:
                sys.exit(f"{DOCKERFILE}: packaging/image.py does not support {instruction}")
    return found


def layer(root: Path, config: dict[str, Any], mtime: int) -> bytes:
    """Archives `root`. The image's user owns the volumes, and root owns all other files."""
    uid, gid = map(int, config["User"].split(":"))

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid = (uid, gid) if f"/{entry.name}" in config["Volumes"] else (0, 0)
        entry.uname = entry.gname = ""
        entry.mtime = mtime
        return entry

    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        for path in sorted(root.iterdir()):
            archive.add(path, path.name, filter=normalize)
    return content.getvalue()


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def encode(value: object) -> bytes:
    return json.dumps(value).encode()


def blob_path(descriptor: dict[str, Any]) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def layout(root: Path, version: str, architecture: str, mtime: int) -> dict[str, bytes]:
    """Returns the files of the image layout, by path."""
    files = {"oci-layout": encode({"imageLayoutVersion": "1.0.0"})}

    def add_blob(kind: str, content: bytes) -> dict[str, Any]:
        found = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
        files[blob_path(found)] = content
        return found

    labels = {"title": "Accord", "version": version, "licenses": "Apache-2.0"}
    config = settings()
    config["Labels"] = {f"org.opencontainers.image.{key}": text for key, text in labels.items()}
    content = layer(root, config, mtime)
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(mtime))
    image = {
        "created": created,
        "architecture": architecture,
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [digest(content)]},
        "history": [{"created": created, "created_by": "make dist"}],
    }
    config_blob = add_blob("config.v1+json", encode(image))
    layer_blob = add_blob("layer.v1.tar+gzip", gzip.compress(content, compresslevel=6, mtime=0))
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{MEDIA_TYPE}manifest.v1+json",
        "config": config_blob,
        "layers": [layer_blob],
    }
    entry = add_blob("manifest.v1+json", encode(manifest))
    entry["annotations"] = {
        "org.opencontainers.image.ref.name": version,
        # containerd and Podman take the full name of an image from this annotation.
        "io.containerd.image.name": f"localhost/accord:{version}",
    }
    files["index.json"] = encode({"schemaVersion": 2, "manifests": [entry]})
    for_docker = {
        "Config": blob_path(config_blob),
        "RepoTags": [f"localhost/accord:{version}"],
        "Layers": [blob_path(layer_blob)],
    }
    files["manifest.json"] = encode([for_docker])
    return files


def main(root: str, version: str, architecture: str, out: str) -> None:
    mtime = int(os.environ["SOURCE_DATE_EPOCH"])
    with tarfile.open(out, "w") as archive:
        for name, content in layout(Path(root), version, architecture, mtime).items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mtime = len(content), mtime
            archive.addfile(entry, io.BytesIO(content))


if __name__ == "__main__":
    main(*sys.argv[1:])
