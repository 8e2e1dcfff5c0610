"""oidc_provider.py USER AUDIENCE FILE: runs oidc-provider-mock until it is killed.

Once it serves, FILE has five lines: the issuer, the URL of the keys, and a valid, a forged and an expired ID token.
"""

import os
import signal
import sys
import time
from pathlib import Path
from urllib.parse import parse_qs, urlparse

import httpx
from oidc_provider_mock import run_server_in_thread

user, audience, file = sys.argv[1:]
os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"


def fetch_token(http, subject, claims):
    """The authorization code flow. The provider copies a user's claims over its own."""
    http.put(f"/users/{subject}", json=claims).raise_for_status()
    client = {"client_id": audience, "redirect_uri": "http://localhost/"}
    query = client | {"response_type": "code", "scope": "openid"}
    redirect = http.post("/oauth2/authorize", params=query, data={"sub": subject})
    code = parse_qs(urlparse(redirect.headers["location"]).query)["code"][0]
    grant = client | {"grant_type": "authorization_code", "code": code, "client_secret": "any"}
    return http.post("/oauth2/token", data=grant).raise_for_status().json()["id_token"]


with run_server_in_thread() as server:
    http = httpx.Client(base_url=f"http://127.0.0.1:{server.server_port}", trust_env=False, timeout=60)
    provider = http.get("/.well-known/openid-configuration").json()
    valid = fetch_token(http, user, {})
    # The user's claims with the signature of another user's token.
    forged = valid.rpartition(".")[0] + "." + fetch_token(http, "mallory", {}).rpartition(".")[2]
    now = int(time.time())
    expired = fetch_token(http, user, {"iat": now - 7200, "exp": now - 3600})
    Path(file + ".new").write_text("\n".join([provider["issuer"], provider["jwks_uri"], valid, forged, expired]))
    os.rename(file + ".new", file)
    signal.pause()
