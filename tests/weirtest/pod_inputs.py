"""What a kubelet gives a container: its variables, and the directories of its volumes. Anything that is not supported fails the test."""

import base64
import os
import re
import shutil
import tempfile
from pathlib import Path

from weirtest.kit import Failed, check

UNITS = {"": 1, "m": 0.001, "k": 10**3, "M": 10**6, "G": 10**9, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}


def quantity(text):
    number, unit = re.fullmatch(r"([0-9.]+)(\D*)", str(text)).groups()
    return float(number) * UNITS[unit]


def expand(text, variables):
    """Replaces $(NAME), as Kubernetes does in commands and variables."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda it: "$" if it[0] == "$$" else variables.get(it[1], it[0]), text)


class Inputs:
    """The inputs of one Pod object. Its claims are below `claims`, and its other volumes below `directory`."""

    def __init__(self, api, pod, directory, claims):
        self.api, self.pod, self.directory, self.claims = api, pod, directory, claims
        self.namespace, self.written, self.token = pod["metadata"]["namespace"], {}, None

    def variables(self, container):
        check("envFrom" not in container, "envFrom is not supported")
        found = {"KUBERNETES_SERVICE_HOST": self.api.address, "KUBERNETES_SERVICE_PORT": str(self.api.port)}
        for it in container.get("env", []):
            match it.get("valueFrom"):
                case None:
                    found[it["name"]] = expand(it.get("value", ""), found)
                case {"fieldRef": reference}:
                    found[it["name"]] = self._field(reference)
                case {"resourceFieldRef": reference}:
                    bound, resource = reference["resource"].split(".")
                    divisor = quantity(reference.get("divisor", 1)) or 1
                    found[it["name"]] = str(int(quantity(container["resources"][bound][resource]) / divisor))
                case {"secretKeyRef": reference}:
                    found[it["name"]] = self._content("Secret", reference["name"], {})[reference["key"]].decode()
                case {"configMapKeyRef": reference}:
                    found[it["name"]] = self._content("ConfigMap", reference["name"], {})[reference["key"]].decode()
                case other:
                    raise Failed(f"the variable {other} is not supported")
        return found

    def volumes(self):
        """{name: directory}. Each call brings the files of Secrets and ConfigMaps up to date."""
        return {volume["name"]: self._volume(volume) for volume in self.pod["spec"].get("volumes", [])}

    def _volume(self, volume):
        path, claim = self.directory / volume["name"], volume.get("persistentVolumeClaim")
        if claim:
            found = self.api.get("PersistentVolumeClaim", self.namespace, claim["claimName"])
            check(found, "there is no claim", claim["claimName"])
            path = self.claims / found["metadata"]["uid"]
        if not path.exists():
            path.mkdir(parents=True)
            path.chmod(0o777 if "emptyDir" in volume else 0o755)
            if claim:
                (path / "lost+found").mkdir(0o700)
            if claim and (group := self.pod["spec"].get("securityContext", {}).get("fsGroup")) is not None:
                os.chown(path, 0, group)
                path.chmod(0o2775)
        if not claim and "emptyDir" not in volume and (files := self._files(volume)) != self.written.get(path):
            _write_version(path, files)
            self.written[path] = files
        return path

    def _files(self, source):
        match source:
            case {"configMap": it}:
                return self._content("ConfigMap", it["name"], it)
            case {"secret": it}:
                return self._content("Secret", it.get("secretName") or it["name"], it)
            case {"downwardAPI": it}:
                return {item["path"]: self._field(item["fieldRef"]).encode() for item in it["items"]}
            case {"serviceAccountToken": it}:
                self.token = self.token or self.api.token(self.namespace, self.pod["spec"]["serviceAccountName"])
                return {it["path"]: self.token.encode()}
            case {"projected": it}:
                return {name: data for part in it["sources"] for name, data in self._files(part).items()}
        raise Failed(f"the volume {source} is not supported")

    def _content(self, kind, name, options):
        # A controller that does not run here puts this ConfigMap into every namespace.
        if (kind, name) == ("ConfigMap", "kube-root-ca.crt"):
            return {"ca.crt": self.api.ca.read_bytes()}
        found = self.api.get(kind, self.namespace, name)
        check(found or options.get("optional"), f"there is no {kind} {name}")
        data = {key: base64.b64decode(value) if kind == "Secret" else value.encode() for key, value in (found or {}).get("data", {}).items()}
        return {it["path"]: data[it["key"]] for it in options["items"]} if "items" in options else data

    def _field(self, reference):
        path, key = re.fullmatch(r"([\w.]+)(?:\['(.*)'\])?", reference["fieldPath"]).groups()
        value = self.pod
        for step in [*path.split("."), *([key] if key else [])]:
            value = value[step]
        return value


def _write_version(directory, files):
    """As the kubelet does, writes the files to a new directory, and switches one symbolic link to it."""
    version = Path(tempfile.mkdtemp(prefix="..version-", dir=directory))
    version.chmod(0o755)
    for name, data in files.items():
        (version / name).parent.mkdir(parents=True, exist_ok=True)
        (version / name).write_bytes(data)
    (directory / "..next").symlink_to(version.name)
    (directory / "..next").replace(directory / "..data")
    for it in version.iterdir():
        if not (directory / it.name).is_symlink():
            (directory / it.name).symlink_to(f"..data/{it.name}")
    for it in directory.iterdir():
        if it.is_symlink() and not it.exists():
            it.unlink()
        elif not it.is_symlink() and it != version:
            shutil.rmtree(it)
