"""HOST PORT USER PASSWORD CASE: sends what no driver would, and prints what comes of it."""

import hashlib
import socket
import struct
import sys
import zlib

HOST, PORT, USER, PASSWORD, CASE = sys.argv[1:]
COMPRESS, LOCAL_FILES, DEPRECATE_EOF, ZSTD = 1 << 5, 1 << 7, 1 << 24, 1 << 26
# With a schema, protocol 4.1 and its authentication.
BASIC = 1 << 3 | 1 << 9 | 1 << 15
BULK = 4


def packet(sequence, payload):
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload


class Client:
    def __init__(self):
        self.socket = socket.create_connection((HOST, int(PORT)), timeout=60)
        self.input = self.socket.makefile("rb")
        greeting = self.read()
        rest = greeting[greeting.index(0) + 1 :]
        self.offered = int.from_bytes(rest[13:15] + rest[18:20], "little")
        self.scramble = rest[4:12] + rest[31:43]

    def log_in(self, capabilities):
        first = hashlib.sha1(PASSWORD.encode()).digest()
        mask = hashlib.sha1(self.scramble + hashlib.sha1(first).digest()).digest()
        reply = bytes(a ^ b for a, b in zip(first, mask, strict=True))
        head = struct.pack("<IIB19xI", BASIC | capabilities, 1 << 24, 45, BULK)
        schema = b"main" if USER == "admin" else b"demo"
        self.send(1, head + USER.encode() + b"\0\x14" + reply + schema + b"\0")
        assert self.read()[0] == 0
        return self

    def send(self, sequence, payload):
        self.socket.sendall(packet(sequence, payload))

    def read(self):
        return self.input.read(int.from_bytes(self.input.read(4)[:3], "little"))

    def outcome(self, command):
        self.send(0, command)
        answer = self.read()
        return struct.unpack("<H", answer[1:3])[0] if answer[0] else f"{answer[1]} rows"


def offered():
    names = {COMPRESS: "zlib", ZSTD: "zstd", LOCAL_FILES: "files", DEPRECATE_EOF: "eof"}
    capabilities = Client().offered
    print(*(name for bit, name in names.items() if capabilities & bit))


def lies():
    query = packet(0, b"\x03SELECT 1" + b" " * 100)
    body, size = zlib.compress(query), len(query)
    for declared, sent in [
        (size + 1, body),
        (size - 1, body),
        (0xFFFFFF, body),
        (size, query),
    ]:
        client = Client().log_in(COMPRESS)
        client.socket.sendall(
            packet(0, sent)[:4] + declared.to_bytes(3, "little") + sent
        )
        frame = client.input.read()
        answer = zlib.decompress(frame[7:]) if any(frame[4:7]) else frame[7:]
        print(struct.unpack("<H", answer[5:7])[0], "closed")


def break_off(end):
    client = Client().log_in(LOCAL_FILES)
    client.send(0, b"\x03LOAD DATA LOCAL INFILE 'rows' INTO TABLE loaded")
    print("asked for", client.read()[1:].decode())
    client.send(2, b"".join(b"%d\tv\n" % row for row in range(5000)))
    end(client)
    print(client.input.read() or "closed")


def bulk():
    client = Client().log_in(0)
    client.send(0, b"\x16INSERT INTO loaded VALUES (?, ?)")
    execute = b"\xfa" + client.read()[1:5]
    for _definitions_and_their_end in range(3):
        client.read()
    print(
        client.outcome(
            execute + b"\x80\0" + b"\x01\0\xfd\0" + b"\0\x01\0\x01a" + b"\0\x02\x01"
        )
    )
    print(client.outcome(execute + b"\0\0" + b"\0\x03\0\x01c"))
    print(client.outcome(execute + b"\0\0" + b"\0\x04"))
    print(client.outcome(b"\x07\x80"))


{
    "offered": offered,
    "lies": lies,
    "cut": lambda: break_off(lambda client: client.socket.shutdown(socket.SHUT_WR)),
    "command-in-file": lambda: break_off(lambda client: client.send(0, b"\x03DO 1")),
    "bulk": bulk,
}[CASE]()
