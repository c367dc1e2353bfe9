"""A public certificate authority for tests, which stores its certificates as certbot does."""

from pathlib import Path

from support import Word, need, run

EC = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")
RSA = ("rsa:2048",)


class Certbot:
    def __init__(self, folder: Path) -> None:
        need("openssl")
        self.folder, self.root = folder, folder / "root.pem"
        self.live = folder / "live/chat.example.org"
        self.archive = folder / "archive/chat.example.org"
        for lineage in [self.live, self.archive]:
            lineage.mkdir(parents=True)
            lineage.chmod(0o755)
            lineage.parent.chmod(0o700)
        folder.chmod(0o755)
        ca = ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=keyCertSign"]
        self.create("root", "-newkey", *EC, *ca)
        self.create("chain", "-newkey", *EC, *ca, "-CA", "root.pem", "-CAkey", "root.key")

    def issue(self, *names: str, key: tuple[str, ...] = EC, days: int = 90) -> None:
        """Adds a version of the certificate to `archive`, and points the links in `live` at it."""
        hosts = "subjectAltName=" + ",".join(f"DNS:{name}" for name in names)
        issuer = ["-CA", "chain.pem", "-CAkey", "chain.key"]
        self.create("leaf", "-newkey", *key, "-addext", hosts, "-days", days, *issuer)
        version = 1 + len(list(self.archive.glob("privkey*")))
        for name, parts, mode in [
            ("privkey", ["leaf.key"], 0o600),
            ("fullchain", ["leaf.pem", "chain.pem"], 0o644),
        ]:
            file, link = self.archive / f"{name}{version}.pem", self.live / f"{name}.pem"
            file.write_text("".join((self.folder / part).read_text() for part in parts))
            file.chmod(mode)
            link.unlink(missing_ok=True)
            link.symlink_to("../.." / file.relative_to(self.folder))

    def create(self, name: str, *options: Word) -> None:
        request = ["openssl", "req", "-config", "/dev/null", "-x509", "-nodes"]
        files = ["-out", f"{name}.pem", "-keyout", f"{name}.key"]
        run(*request, "-subj", f"/CN={name}", *files, *options, cwd=self.folder)
