"""A `quorate cluster --tls` of three nodes."""

import base64
import hashlib
import re
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

EXPORTED = re.compile(r"(QUORATE_\w+)=(\S+)")


class SecuredCluster:
    """`with SecuredCluster(…) as cluster:` ends it. Commands run as its admin."""

    def __init__(self, program, mode):
        self.program, self.folder = program, tempfile.TemporaryDirectory(prefix="quorate-secured-")
        size = ["--nodes", "3"] if mode == "raft" else ["--followers", "2"]
        command = [program, "cluster", "--tls", "--base-port", "0", "--mode", mode, *size, "--data", self.folder.name]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        printed = ""
        while "Ctrl-C" not in printed and (line := self.process.stdout.readline()):
            printed += line
        self.urls = re.findall(r"(https://\S+) +process", printed)
        self.settings = dict(EXPORTED.findall(printed), AUTH_FILE=f"{self.folder.name}/secrets/tokens")
        assert len(self.urls) == 3, printed

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()
        self.folder.cleanup()

    def run(self, *arguments):
        done = subprocess.run([self.program, *arguments], env=self.settings, capture_output=True, text=True, timeout=20)
        assert done.returncode == 0, done
        return done.stdout.strip()

    def new_token(self, name, *rights):
        """Returns once every node accepts it."""
        token = self.run("token", "new", "--name", name, *rights)
        context = ssl.create_default_context(cafile=self.settings["QUORATE_CA"])
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(0, context))
        opener.addheaders = [("authorization", f"Bearer {token}")]

        def is_accepted(url):
            try:
                return opener.open(f"{url}/api/whoami", timeout=5).status == 200
            except urllib.error.HTTPError:
                return False

        end = time.monotonic() + 10
        while not all(map(is_accepted, self.urls)):
            assert time.monotonic() < end, "the token is not accepted"
            time.sleep(0.1)
        return token

    def key_hash(self):
        """That of the nodes' public key, by which Chromium can be told to trust them."""
        command = ["openssl", "pkey", "-pubout", "-outform", "der", "-in", f"{self.folder.name}/secrets/node.key"]
        return base64.b64encode(hashlib.sha256(subprocess.check_output(command)).digest()).decode()
