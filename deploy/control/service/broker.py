"""Does for confined processes (`deploy.server.confinement`) what needs the service's secrets or files.

Every request may be hostile. The kernel names its user, who must own the cluster that it is about. Each connection has
a thread, so a slow KMS or bucket delays no login.
"""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import socketserver
import stat
import threading
import typing
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from deploy.control.service import wake_file
from deploy.control.service.clusters import DATA_NAME, Cluster, ClusterStore
from deploy.control.service.isolation import Isolation
from deploy.control.service.settings import ServiceSettings
from deploy.server.admin.api import keep_awake
from deploy.server.backup.encryption import SUFFIX, EncryptingTarget
from deploy.server.backup.target import Item, Target, open_target
from deploy.server.confinement import CALL_SECONDS_MAX, SOCKET_NAME, USER_IDS, Reply, Request
from deploy.server.keys import kms
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from frontend.wire.auth.sigv4 import InvalidSignature, SignedToken, verify_token
from journal import system
from journal.errors import BorealError

CONNECTIONS_PER_USER_MAX = 256
REQUEST_BYTES_MAX = 128 << 10
_ObjectName = Annotated[str, msgspec.Meta(pattern=r"^(?!/)(?!.*\.\.)[\w./+=:-]*\Z", max_length=1024)]


@contextlib.contextmanager
def serve_broker(settings: ServiceSettings, store: ClusterStore, isolation: Isolation) -> Iterator[None]:
    """Answer requests until the context exits. Raise OSError if the socket cannot be created."""
    file = settings.directory / SOCKET_NAME
    file.unlink(missing_ok=True)
    with system.short_path(file) as path, _Broker(path, settings, store, isolation) as broker:
        file.chmod(0o666)
        threading.Thread(target=broker.serve_forever, args=(None,), name="broker", daemon=True).start()
        try:
            yield
        finally:
            broker.socket.shutdown(socket.SHUT_RDWR)  # this wakes the thread, which does not poll
            broker.shutdown()
            file.unlink()


class _Broker(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, path: str, settings: ServiceSettings, store: ClusterStore, isolation: Isolation) -> None:
        super().__init__(path, socketserver.BaseRequestHandler)
        self.region = settings.region
        self.archive_of = settings.archive_of
        self.store = store
        self.isolation = isolation
        self.keys = AccessKeys(settings.access_keys_file)
        self.open_target = functools.lru_cache(maxsize=16)(open_target)
        self.lock = threading.Lock()  # for `keys` and the counts
        self._counts: Counter[int | None] = Counter()

    def verify_request(self, request: Any, client_address: object) -> bool:
        user_id = system.user_of(request)
        with self.lock:
            if user_id is None or user_id not in USER_IDS or self._counts[user_id] >= CONNECTIONS_PER_USER_MAX:
                return False
            self._counts[user_id] += 1
        return True

    def finish_request(self, request: Any, client_address: object) -> None:
        try:
            with contextlib.suppress(ConnectionError, TimeoutError), contextlib.ExitStack() as held:  # the caller left
                request.settimeout(CALL_SECONDS_MAX)
                try:
                    reply = Reply(msgspec.Raw(msgspec.json.encode(self._answer(request, held))))
                except (BorealError, InvalidSignature, OSError, RecursionError, ValueError) as error:
                    reply = Reply(refusal=(str(error), type(error).__name__))
                request.sendall(msgspec.json.encode(reply) + b"\n")
                request.settimeout(None)
                request.recv(1)  # a cluster stays awake until the caller disconnects
        finally:
            with self.lock:
                self._counts[system.user_of(request)] -= 1

    def _answer(self, connection: socket.socket, held: contextlib.ExitStack) -> object:
        first, files, _, _ = socket.recv_fds(connection, 1, 1)
        for file in files:
            os.set_inheritable(file, False)
            held.callback(os.close, file)
        with connection.makefile("rb") as reader:
            request = msgspec.json.decode(first + reader.readline(REQUEST_BYTES_MAX), type=Request)
        cluster = self.store.get(request.identifier)
        if cluster is None or self.isolation.user_id(cluster.owner) != system.user_of(connection):
            raise PermissionError("this user has no such cluster")
        if request.operation not in _OPERATIONS:
            raise ValueError("there is no such operation")
        method, decoder = _OPERATIONS[request.operation]
        return method(_Call(self, cluster, files, held), *decoder.decode(request.arguments))


class _Call:
    """One request. The public methods are the operations, and their annotations validate the arguments."""

    def __init__(self, broker: _Broker, cluster: Cluster, files: list[int], held: contextlib.ExitStack) -> None:
        self._broker = broker
        self._cluster = cluster
        self._directory = broker.store.directory(cluster.identifier)
        self._files = files
        self._held = held

    def verify_token(self, text: str, region: str) -> SignedToken:
        if region not in (self._broker.region, *(each.region for each in self._cluster.peer_clusters)):
            raise PermissionError("the cluster has no endpoint in this region")
        with self._broker.lock:
            token = verify_token(text, self._broker.keys, region)
        return token._replace(key=replace(token.key, secret=""))

    def find_key(self, key_id: str) -> AccessKey | None:
        with self._broker.lock:
            key = self._broker.keys.find(key_id)
        return None if key is None else replace(key, secret="")

    def use_kms(self, uri: str, data: bytes, wraps: bool) -> bytes:
        cluster = self._cluster
        source = self._broker.store.get(cluster.source.identifier) if cluster.source is not None else None
        saved = cluster.backup.sources if cluster.backup is not None else ()
        keys = [each.kms_key for each in (cluster, source, *saved) if each and each.owner == cluster.owner]
        if uri not in (*keys, *(cluster.source.kms_keys if cluster.source is not None else ())):
            raise PermissionError("it is not the key that the cluster was created with")
        try:
            return kms.provider_of(uri).call(uri, data, wraps)
        except kms.KeyInaccessible as error:
            raise (PermissionError if error.is_refusal else OSError)(error.reason) from error

    def write_note(self, name: wake_file.Name, content: wake_file.Content | None) -> None:
        wake_file.write_note(self._directory, name, content)

    def keep_awake(self) -> None:
        self._held.enter_context(keep_awake(self._directory / DATA_NAME))

    def put_object(self, token: str, name: _ObjectName) -> None:
        self._target(token, writes=True).put(name, self._file())

    def get_object(self, token: str, name: _ObjectName) -> None:
        if name.endswith(SUFFIX) and (keys := self._broker.isolation.reencryptions.get(token)):
            target = EncryptingTarget(self._target(token), [keys.recipient]).with_secret_keys(keys.secret_keys)
            target.folder = self._directory
            target.reencrypt(name, self._file())
        else:
            self._target(token).get(name, self._file())

    def list_objects(self, token: str, folder: _ObjectName) -> list[Item]:
        return self._target(token).items(folder)

    def remove_objects(self, token: str, names: list[_ObjectName]) -> None:
        self._target(token, writes=True).remove(names)

    def _target(self, token: str, *, writes: bool = False) -> Target:
        """Return the target of a command's token, or without one the cluster's archive."""
        isolation, cluster = self._broker.isolation, self._cluster
        address = isolation.backup_targets.get(token) if token else self._broker.archive_of(cluster.backup_folder)
        if not address:
            raise PermissionError("only a scheduled backup or an uploading node may use the backup target")
        # A restore that could write would have `get_object` decrypt any object for it.
        if writes and not (token in isolation.writing_tokens if token else cluster.identifier in isolation.uploaders):
            raise PermissionError("this process may not write to the backup target")
        return self._broker.open_target(address)

    def _file(self) -> Path:
        """Return a path of the attached file. It must be the caller's own, because O_PATH opens any file."""
        [status] = map(os.fstat, self._files)
        # File systems without blocks belong to the kernel. Writing a caller's /proc/PID/uid_map would make it root.
        is_regular = stat.S_ISREG(status.st_mode) and os.fstatvfs(self._files[0]).f_blocks > 0
        if not is_regular or status.st_uid != self._broker.isolation.user_id(self._cluster.owner):
            raise PermissionError("the file is not a regular file of this user")
        return Path(f"/proc/self/fd/{self._files[0]}")


def _decoder_of_arguments(method: Callable[..., object]) -> msgspec.json.Decoder[tuple[object, ...]]:
    *parameters, _ = typing.get_type_hints(method, include_extras=True).values()
    return msgspec.json.Decoder(tuple.__class_getitem__(tuple(parameters)))


_OPERATIONS = {name: (each, _decoder_of_arguments(each)) for name, each in vars(_Call).items() if name[0] != "_"}
