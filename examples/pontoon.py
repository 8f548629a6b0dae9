#!/usr/bin/env python3
"""Reads, watches and locks keys in Pontoon, using only Python's standard library.

    pontoon.py get KEY                 print the value of KEY
    pontoon.py watch PREFIX            print all keys with PREFIX, now and after each change
    pontoon.py lock NAME COMMAND...    run COMMAND while holding the lock NAME
    pontoon.py register KEY VALUE      keep KEY in the store while this is running

Copy the parts that you need. PONTOON_ENDPOINTS has the client ports of the members. If they use TLS, set
PONTOON_CA to the file with their CA certificate (pontoon ca), and PONTOON_TOKEN to an access token.
"""
import contextlib
import http.client
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
import uuid
from urllib.parse import quote

CA, TOKEN = os.environ.get("PONTOON_CA"), os.environ.get("PONTOON_TOKEN")
MEMBERS = [member if "://" in member else f"http{'s' if CA else ''}://{member}"
           for member in os.environ.get("PONTOON_ENDPOINTS", "127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380").split(",")]
HTTP = urllib.request.build_opener(
    urllib.request.ProxyHandler({}),  # ignore HTTP_PROXY
    urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=CA)),
)
TTL = 10  # seconds until a lock is released if its holder dies
NO_RESPONSE = OSError, http.client.HTTPException


def send(method, path, body=None, timeout=2, **headers):
    """Sends a request to the first member. If it fails, moves that member to the end of the list."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    if TOKEN:
        headers["Authorization"] = f"Bearer {TOKEN}"
    request = urllib.request.Request(MEMBERS[0] + path, body, headers, method=method)
    try:
        return HTTP.open(request, timeout=timeout)
    except urllib.error.HTTPError as response:
        if response.code != 429 and response.code < 500:
            return response
        failure = response
    except NO_RESPONSE as e:
        failure = e
    MEMBERS.append(MEMBERS.pop(0))
    raise ConnectionError(f"{method} {path}: {MEMBERS[-1]}: {failure}")


def call(method, path, body=None, accept=(), **headers):
    """Retries a request until a member responds. Returns status, headers and body.

    A write takes effect only once, because all attempts have the same Idempotency-Key.
    """
    deadline = time.monotonic() + TTL
    if method != "GET":
        headers["Idempotency_Key"] = uuid.uuid4().hex
    while True:
        try:
            with send(method, path, body, **headers) as response:
                body = response.read()
                if response.status >= 300 and response.status not in accept:
                    raise RuntimeError(f"{method} {path}: {body.decode()}")
                return response.status, response.headers, body
        except NO_RESPONSE:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def get(key):
    """Returns the value of a key, or None if the key does not exist."""
    status, _, value = call("GET", f"/v1/kv/{quote(key)}", accept=[404])
    return value if status == 200 else None


def watch(prefix):
    """Yields all keys with the prefix as a dict, now and after each change."""
    keys, last = {}, {}
    while True:
        member = MEMBERS[0]
        try:
            path = f"/v1/watch?prefix={quote(prefix)}&initial=true&progress=2s"
            with send("GET", path, timeout=6, **last) as stream:
                if stream.status != 200 and not last:
                    raise RuntimeError(stream.read().decode())
                if stream.status != 200 or not last:  # start over if it is too late to resume
                    keys, last = {}, {}
                for line in stream if stream.status == 200 else ():
                    change = json.loads(line)
                    if change.get("compacted"):
                        last = {}
                        break
                    for event in change.get("events", ()):
                        entry = event["entry"]
                        if event["type"] == "put":
                            keys[entry["key"]] = entry.get("value", entry.get("value_b64"))
                        else:
                            keys.pop(entry["key"], None)
                    if not change.get("more"):  # a long initial list is split
                        last = {"Last_Event_ID": str(change["revision"])}
                        if "events" in change or "initial" in change:
                            yield keys
        except NO_RESPONSE:
            pass
        if MEMBERS[0] == member:  # it ended the watch or is not responding
            MEMBERS.append(MEMBERS.pop(0))
        time.sleep(0.1)


class Lease:
    """Keeps a key in the store during a `with` block. If this process dies, the key is deleted after the TTL."""

    def __init__(self, key, value, **conditions):
        sent = time.monotonic()
        path = f"/v1/kv/{quote(key)}?ttl={TTL}s"
        status, headers, _ = call("PUT", path, value.encode(), accept=[412], **conditions)
        self.etag, self.id = headers["ETag"], headers["Kv-Lease"]
        # The cluster starts to count the TTL later, but its clock may be slightly faster.
        self.deadline = sent + 0.9 * TTL if status < 300 else 0
        self.released = threading.Event()

    def held(self):
        """Returns False before the cluster can delete the key."""
        return time.monotonic() < self.deadline

    def keep_alive(self):
        """Renews the lease until it is released or lost."""
        pause = TTL / 3
        while self.held() and not self.released.wait(pause):
            sent = time.monotonic()
            try:
                with send("PUT", f"/v1/leases/{self.id}") as response:
                    self.deadline = sent + 0.9 * TTL if response.status == 200 else 0
                pause = TTL / 3
            except NO_RESPONSE:
                pause = 0.1

    def __enter__(self):
        self.keeper = threading.Thread(target=self.keep_alive, daemon=True)
        self.keeper.start()
        return self

    def __exit__(self, *_):
        self.released.set()
        with contextlib.suppress(*NO_RESPONSE):  # the lease then ends after its TTL
            call("DELETE", f"/v1/leases/{self.id}", accept=[404])


def lock(name):
    """Waits for a lock and returns it, for a `with` block. `pontoon lock` uses the same locks."""
    while True:
        lease = Lease(name, os.uname().nodename, If_None_Match="*")
        if lease.held():
            return lease
        try:  # wait for a change, for up to 5 seconds
            send("GET", f"/v1/kv/{quote(name)}", timeout=8, Prefer="wait=5", If_None_Match=lease.etag).close()
        except NO_RESPONSE:
            time.sleep(0.1)


def main(command, key, *args):
    if command == "get":
        value = get(key)
        if value is None:
            sys.exit(f"there is no key {key}")
        sys.stdout.buffer.write(value)
    elif command == "watch":
        for keys in watch(key):
            print(json.dumps(keys, sort_keys=True), flush=True)
    elif command == "lock":
        with lock(key) as lease:
            # The fencing token increases with each holder. Writes to other systems should contain it, so that they
            # can reject previous holders. For writes to Pontoon, use a transaction with this condition:
            # {"key": NAME, "create_revision": TOKEN}
            process = subprocess.Popen(args, env={**os.environ, "PONTOON_FENCE": lease.etag.strip('"')})
            try:
                while process.poll() is None and lease.held():
                    time.sleep(0.05)
            finally:
                process.kill()  # has no effect if the process has ended
            return process.wait()
    elif command == "register":
        while True:  # again after an outage that was longer than the TTL
            try:
                with Lease(key, *args) as lease:
                    lease.keeper.join()
                failure = "the lease has ended"
            except NO_RESPONSE as e:
                failure = e
            print(f"{key} is not registered; retrying: {failure}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
