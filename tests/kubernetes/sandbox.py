"""The stand-in for a container runtime: a pod's address, files and process, in Linux namespaces."""

import base64
import itertools
import os
import re
import shutil
import subprocess
import time
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

from tests.kubernetes import image
from tests.kubernetes.control_plane import BRIDGE, STATE, api, ip, run

_numbers = itertools.count(1)


class Sandbox:
    """The isolation of a pod with one container, whose volumes are secrets mounted under /etc."""

    def __init__(self, pod, name_server):
        self._name, self._namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        self._spec = pod["spec"]
        (self._container,) = self._spec["containers"]
        number = next(_numbers)
        self.id = f"pod{number}"
        self.address = str(IPv4Address("10.244.1.0") + number)
        self._root = STATE / self.id
        self._secrets = {}
        self._create_interface()
        self._write_resolver_files(name_server)
        self.project_secrets()

    def _create_interface(self):
        ip(f"netns add {self.id}")
        ip(f"link add {self.id} master {BRIDGE} up type veth peer name eth0 netns {self.id}")
        ip(f"-n {self.id} addr add {self.address}/16 dev eth0")
        ip(f"-n {self.id} link set eth0 up")
        ip(f"-n {self.id} link set lo up")

    def _write_resolver_files(self, name_server):
        domain = f"{self._namespace}.svc.cluster.local"
        full_name = f"{self._name}.{self._spec['subdomain']}.{domain} " if "subdomain" in self._spec else ""
        etc = self._root / "etc"
        etc.mkdir(parents=True)
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n{self.address} {full_name}{self._name}\n")
        (etc / "resolv.conf").write_text(
            f"search {domain} svc.cluster.local cluster.local\nnameserver {name_server}\noptions ndots:5\n"
        )

    def project_secrets(self):
        """Update the volumes whose secret has changed."""
        for volume in self._spec["volumes"]:
            name, secret = volume["name"], volume["secret"]
            data = api().get(f"/namespaces/{self._namespace}/secrets/{secret['secretName']}").json()["data"]
            if data != self._secrets.get(name):
                self._write_volume(self._root / name, data, secret["defaultMode"])
                self._secrets[name] = data

    def _write_volume(self, volume, data, mode):
        """Like the kubelet, fill a new directory and atomically redirect the link `..data` to it."""
        outdated = list(volume.glob("..[0-9]*"))
        current = volume / f"..{time.time_ns()}"
        current.mkdir(parents=True)
        for name, content in data.items():
            (current / name).write_bytes(base64.b64decode(content))
            os.chown(current / name, 0, self._spec["securityContext"].get("fsGroup", 0))
            (current / name).chmod(mode)
            with suppress(FileExistsError):
                (volume / name).symlink_to(f"..data/{name}")
        (volume / "..data_tmp").symlink_to(current.name)
        (volume / "..data_tmp").rename(volume / "..data")
        for directory in outdated:
            shutil.rmtree(directory)

    def start(self, log):
        """Run the container's command as PID 1 of its own namespace, and as the pod's user."""
        variables = {each["name"]: self._value_of(each) for each in self._container.get("env", ())}
        command = [
            re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], word)
            for word in self._container["command"] + self._container.get("args", [])
        ]
        isolate = f"ip netns exec {self.id} unshare --mount --uts --pid --fork --mount-proc".split()
        with log.open("a") as output:
            self.process = subprocess.Popen(
                [*isolate, "sh", "-ec", self._prepare_script(), "sh", *command],
                env=image.environment() | {"TMPDIR": str(self._root / "tmp")} | variables,
                cwd=image.WORKING_DIRECTORY,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,  # like a container, it then has its own share of the CPU
            )

    def _value_of(self, variable):
        if "value" in variable:
            return variable["value"]
        return {"metadata.name": self._name}[variable["valueFrom"]["fieldRef"]["fieldPath"]]

    def _prepare_script(self):
        steps = [
            *image.mount_commands(),
            f"echo {self._name} > /proc/sys/kernel/hostname",
            f"mount -t overlay overlay -o lowerdir={self._root}/etc:/etc /etc",
        ]
        for mount in self._container["volumeMounts"]:
            (self._root / "etc" / Path(mount["mountPath"]).relative_to("/etc")).mkdir(exist_ok=True)
            steps.append(f"mount --bind -o ro {self._root / mount['name']} {mount['mountPath']}")
        security = self._spec["securityContext"]
        user, group = security["runAsUser"], security["runAsGroup"]
        steps.append(f'install -d -o {user} "$TMPDIR"')
        steps.append(
            f'exec setpriv --reuid {user} --regid {group} --groups {security.get("fsGroup", group)} "$@"'
        )
        return "\n".join(steps)

    def send_signal(self, number):
        """Signal the container's PID 1, which is the only child of `unshare`."""
        if self.process.poll() is None:
            parent = self.process.pid
            with suppress(ProcessLookupError):
                for child in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
                    os.kill(int(child), number)

    def drop_incoming_packets(self):
        run("tc", "qdisc", "add", "dev", self.id, "root", "pfifo", "limit", "0")

    def remove(self):
        """Remove the address, so that it falls silent."""
        ip(f"link del {self.id}")
        ip(f"netns del {self.id}")
        shutil.rmtree(self._root)
