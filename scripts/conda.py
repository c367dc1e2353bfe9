"""conda.py FOLDER: downloads conda-forge packages with py-rattler, and unpacks each in FOLDER.

Standard input lists one package per line: the archive's SHA-256 and its path in the channel.
"""

import asyncio
import hashlib
import pathlib
import sys

from rattler import Channel
from rattler.networking import Client
from rattler.package_streaming import download_to_path, extract


async def fetch(folder: pathlib.Path, packages: list[str]) -> None:
    channel = Channel("conda-forge").base_url
    client = Client.default_client()
    for package in packages:
        sha256, path = package.split()
        archive = folder / pathlib.Path(path).name
        await download_to_path(client, channel + path, archive)
        # Verify the checksum before unpacking, because py-rattler does not.
        if hashlib.sha256(archive.read_bytes()).hexdigest() != sha256:
            sys.exit(f"{path} does not have the expected SHA-256")
        extract(archive, archive.with_suffix(""))


asyncio.run(fetch(pathlib.Path(sys.argv[1]), sys.stdin.read().splitlines()))
