"""An OpenID Connect issuer on loopback."""

from __future__ import annotations

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import jwt
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric import ec

from deploy.tools.cli.main import main


class Issuer(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Documents)
        self.url, self.key = f"http://127.0.0.1:{self.server_port}", ec.generate_private_key(ec.SECP256R1())
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def token(self, key: object = None, algorithm: str = "ES256", **claims: object) -> str:
        usual = {"iss": self.url, "aud": "sts.amazonaws.com", "sub": "shop:web", "exp": int(time.time()) + 3600}
        key = self.key if key is None else key
        signer = None if algorithm == "none" else jwt.Key.load(key, algorithm)
        return jwt.encode(usual | claims, signer, algorithm, {"kid": "1"})

    def create_role(self, data: Path, name: str) -> dict[str, str]:
        return access_key_command(data, "create", f"role/{name}", "--issuer", self.url, "--subject", "shop:*")


def access_key_command(data: Path, *words: str) -> dict[str, str]:
    result = CliRunner().invoke(main, ["auth", "access-key", *words, "--json", "--data", str(data)])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


class _Documents(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        key = jwt.algorithms.ECAlgorithm.to_jwk(self.server.key.public_key(), as_dict=True)
        documents = {
            "/.well-known/openid-configuration": {"issuer": self.server.url, "jwks_uri": f"{self.server.url}/keys"},
            "/keys": {"keys": [key | {"kid": "1"}]},
        }
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(documents[self.path]).encode())
