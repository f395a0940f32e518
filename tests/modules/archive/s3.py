"""A real S3 server on loopback: Garage, which `.ci/run` installs from conda-forge. It checks signatures."""

import secrets
import subprocess
from pathlib import Path
from typing import Self

from ironkv.testing import wait_for
from ironkv.testing.ports import free_ports
from tests.programs import GARAGE


class S3Server:
    """Server with the bucket `backups`. `environment` has what a client needs."""

    def __init__(self, directory: Path, host: str = "127.0.0.1") -> None:
        self._program = GARAGE.require()
        directory.mkdir(parents=True, exist_ok=True)
        self._config = directory / "garage.toml"
        self._log = directory / "garage.log"
        port, rpc_port = free_ports(2)
        self._config.write_text(
            f'metadata_dir = "{directory}/meta"\ndata_dir = "{directory}/data"\ndb_engine = "sqlite"\n'
            f'replication_factor = 1\ncompression_level = "none"\nrpc_secret = "{secrets.token_hex(32)}"\n'
            f'rpc_bind_addr = "127.0.0.1:{rpc_port}"\nrpc_public_addr = "127.0.0.1:{rpc_port}"\n'
            f'[s3_api]\ns3_region = "garage"\napi_bind_addr = "{host}:{port}"\n'
        )
        self.environment = {
            "AWS_ENDPOINT_URL": f"http://{host}:{port}",
            "AWS_REGION": "garage",
            "AWS_ACCESS_KEY_ID": f"GK{secrets.token_hex(12)}",
            "AWS_SECRET_ACCESS_KEY": secrets.token_hex(32),
        }
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self.start()
            node = self._admin("node", "id", "-q").stdout.decode().partition("@")[0]
            key = self.environment["AWS_ACCESS_KEY_ID"]
            secret = self.environment["AWS_SECRET_ACCESS_KEY"]
            for words in (
                ("layout", "assign", "-z", "here", "-c", "100G", node),
                ("layout", "apply", "--version", "1"),
                ("key", "import", "--yes", key, secret),
                ("bucket", "create", "backups"),
                ("bucket", "allow", "--read", "--write", "backups", "--key", key),
            ):
                done = self._admin(*words)
                assert done.returncode == 0, done.stderr.decode()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.stop()

    def _admin(self, *words: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run([self._program, "-c", self._config, *words], capture_output=True, timeout=60)

    def start(self) -> None:
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [self._program, "-c", self._config, "server"], stdout=log, stderr=log
            )
        wait_for(lambda: b"S3 API server listening" in self._log.read_bytes(), "the S3 server listens", 60)
        wait_for(lambda: self._admin("status").returncode == 0, "the S3 server answers", 60)

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
