"""Builds the Debian package from Cargo.toml's assets in a moment: package.py BINARY DIRECTORY.

cargo-deb takes minutes to install. Unlike its package, this one lacks what scripts/release.sh generates, such as man
pages, and declares no dependencies. scripts/package_test.sh tests the real one.
"""

import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]


def place(source: Path, target: Path, mode: str) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, target)
    target.chmod(int(mode, 8))


def place_asset(tree: Path, source: str, target: str, mode: str) -> None:
    """As cargo-deb does: the matches of a pattern keep their paths below its last plain directory."""
    base = ROOT / (source.split("*")[0] + "*" if "*" in source else source)
    files = [file for file in ROOT.glob(source) if file.is_file()]
    assert files, f"the asset {source} does not exist"
    for file in files:
        place(file, tree / target / (file.relative_to(base.parent) if target.endswith("/") else ""), mode)


def build(binary: Path, tree: Path, directory: Path) -> None:
    package = tomllib.loads((ROOT / "Cargo.toml").read_text())["package"]
    deb = package["metadata"]["deb"]
    for source, target, mode in deb["assets"]:
        if source == "target/release/quorate":
            place(binary, tree / target / "quorate", mode)
        elif not source.startswith("target/"):
            place_asset(tree, source, target, mode)
    units = deb["systemd-units"]
    place(ROOT / units["unit-scripts"] / "quorate.service", tree / "usr/lib/systemd/system/quorate.service", "644")
    place(ROOT / units["unit-scripts"] / "quorate.sysusers", tree / "usr/lib/sysusers.d/quorate.conf", "644")

    generated = "systemd-sysusers quorate.conf" + ("\nsystemctl start quorate" if units["start"] else "")
    postinst = tree / "DEBIAN/postinst"
    place(ROOT / deb["maintainer-scripts"] / "postinst", postinst, "755")
    postinst.write_text(postinst.read_text().replace("#DEBHELPER#", generated))
    (tree / "DEBIAN/control").write_text(
        f"Package: quorate\nVersion: {package['version']}\nArchitecture: all\n"
        f"Maintainer: {deb['copyright']}\nDescription: {package['description']}\n"
    )
    subprocess.run(["dpkg-deb", "-Znone", "--build", tree, directory], check=True, stdout=subprocess.DEVNULL)


with tempfile.TemporaryDirectory(dir=sys.argv[2]) as scratch:
    build(Path(sys.argv[1]), Path(scratch) / "tree", Path(sys.argv[2]))
