"""Where the nodes are and how the client proves who it is: from arguments, or else the variables of the CLI."""

import functools
import logging
import os
import re
import ssl
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from ._token import Token, read_token

log = logging.getLogger("quorate")

File = str | os.PathLike[str] | None

_DEFAULT_URL = "127.0.0.1:8000"


class Settings:
    """A mistake raises `ValueError` here, before any request."""

    def __init__(
        self, urls: str | Iterable[str] | None, token: Token | None, token_file: File, ca: File, cert: File, key: File
    ) -> None:
        ca, cert, key = ca or _variable("CA"), cert or _variable("CERT"), key or _variable("KEY")
        self._tls_files = [os.path.abspath(file) if file else None for file in (ca, cert, key)]
        self._has_tls_files = any(self._tls_files)
        self._tls = (self._tls_stamp(), _tls(ca, cert, key) if self._has_tls_files else _system_tls())
        self._tls_problem = ""

        problem = "`urls` names no node"
        if urls is None:
            # An empty variable is probably a failed substitution, and the local node may be of another cluster.
            urls = _unquoted(os.environ.get("QUORATE_URL", _DEFAULT_URL))
            problem = f"QUORATE_URL is set but lists no node: set it to the nodes' URLs, or unset it for {_DEFAULT_URL}"
        texts = urls.split(",") if isinstance(urls, str) else urls
        scheme = "https" if ca or cert else "http"
        self.urls = tuple(dict.fromkeys(_base_url(text, scheme) for text in texts if text.strip()))
        if not self.urls:
            raise ValueError(problem)

        if token is None and token_file is None:
            token = Token(_variable("TOKEN") or "")
            token_file = _variable("TOKEN_FILE")
        self._token_file = Path(token_file) if token_file and not token else None
        # The newest token, and the one before it.
        self._tokens: tuple[Token, ...] = (token.checked(),) if token else ()
        if self._token_file:
            try:
                self._tokens = (read_token(self._token_file),)
            except (OSError, ValueError) as error:
                raise ValueError(f"cannot use the token file {self._token_file}: {error}") from None

    def tls(self) -> ssl.SSLContext:
        """The files are read again when they change. While they are incomplete or do not match, the old ones count."""
        if self._has_tls_files and (stamp := self._tls_stamp()) != self._tls[0]:
            try:
                self._tls, self._tls_problem = (stamp, _tls(*self._tls_files)), ""
            except ValueError as error:
                if str(error) != self._tls_problem:
                    log.warning("keeping the earlier certificates: %s", error)
                self._tls_problem = str(error)
        return self._tls[1]

    def _tls_stamp(self) -> object:
        with suppress(OSError):
            found = map(os.stat, filter(None, self._tls_files))
            return [(file.st_ino, file.st_size, file.st_mtime_ns, file.st_ctime_ns) for file in found]
        return None

    def token(self, rejected: Token | None = None) -> Token | None:
        """The token to send, or to try after a 401: the file may have changed meanwhile, or sooner than the node's.

        While the file is being replaced, it may be empty or missing, and counts as unchanged.
        """
        tokens = self._tokens
        if self._token_file:
            with suppress(OSError, ValueError):
                if (read := read_token(self._token_file)) != tokens[0]:
                    self._tokens = tokens = (read, tokens[0])
        for token in tokens:
            if token != rejected:
                return token
        return None

    def leader_url(self, text: str) -> str:
        """The URL of a leader that a node has named. If all given ones are https, no token travels in clear text."""
        if all(url.startswith("https://") for url in self.urls):
            return _base_url(text.removeprefix("http://"), "https")
        return _base_url(text, "http")


def _variable(name: str) -> str | None:
    return _unquoted(os.environ.get(f"QUORATE_{name}", "")) or None


def _unquoted(text: str) -> str:
    """`docker run --env-file` keeps the quotes."""
    match = re.fullmatch(r"""(["'])([^"']*)\1""", text.strip())
    return (match[2] if match else text).strip()


def _base_url(text: str, scheme: str) -> str:
    text = _unquoted(text)
    try:
        parts = urlsplit(text if "://" in text else f"{scheme}://{text}")
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        is_valid = False
    if is_valid and "@" in parts.netloc:
        raise ValueError("a user or password does not belong in a URL: give `token`, or set QUORATE_TOKEN")
    if not is_valid or re.search(r"[\s?#,]", text):
        raise ValueError(f"{text!r} is no URL of a node, such as http://host:8000 or https://host/path")
    return f"{parts.scheme}://{parts.netloc.lower()}{parts.path.rstrip('/')}"


def _tls(ca: File, cert: File, key: File) -> ssl.SSLContext:
    if key and not cert:
        raise ValueError("`key` is the private key of a client certificate, and needs `cert`")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As for the CLI, `ca` may be an intermediate one.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        if ca:
            context.load_verify_locations(ca)
        else:
            context.load_default_certs()
    except OSError as error:
        raise ValueError(f"cannot use {ca} as a PEM file of CAs: {error}") from None
    try:
        if cert:
            # Without a password, OpenSSL would ask the terminal for that of an encrypted key.
            context.load_cert_chain(cert, key, password="")
    except OSError as error:
        raise ValueError(f"cannot use the certificate {cert} with the key in {key or cert}: {error}") from None
    return context


@functools.cache
def _system_tls() -> ssl.SSLContext:
    """Shared, because loading the system's CAs takes longer than many requests."""
    return _tls(None, None, None)
