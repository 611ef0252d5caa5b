"""Clients that write numbered rows through the Service, and remember what they were told."""

import collections
import itertools
import threading

import psycopg
import pymysql
from databases import DRIVER_ERRORS
from tools import expect, wait_for

SERVICE = "quorumsql.default.svc"
# The errors of a fenced node.
FENCED = ("25006", 1290)
# The errors with which a draining node ends an idle session, and those of the drivers for a closed one.
ENDED = ("57P01", None, 1053, 2006, 2013)
# Each client lasts for so many transactions on one connection. The short ones reach every new pod.
SESSION_LENGTHS = (10, 10, None, None)


def connect(protocol, authority, host=SERVICE):
    """Connects as an application does, and verifies the certificate's name."""
    login = {"host": host, "user": "app", "password": "app", "connect_timeout": 10}
    if protocol == "pgsql":
        return psycopg.connect(
            **login,
            dbname="postgres",
            sslmode="verify-full",
            sslrootcert=authority,
            autocommit=True,
            tcp_user_timeout=30_000,
        )
    return pymysql.connect(
        **login,
        ssl_ca=authority,
        ssl_verify_cert=True,
        ssl_verify_identity=True,
        autocommit=True,
        read_timeout=30,
    )


def code_of(error):
    return error.sqlstate if isinstance(error, psycopg.Error) else error.args[0]


class Client(threading.Thread):
    def __init__(self, ledger, session_length):
        super().__init__(daemon=True)
        self.ledger = ledger
        self.session_length = session_length
        self.commits = 0

    def run(self):
        while not self.ledger.stopped.wait(0.1):
            try:
                connection = connect(self.ledger.protocol, self.ledger.authority)
            except DRIVER_ERRORS as error:
                self.ledger.note("not connected", error)
                continue
            for _ in itertools.islice(itertools.count(), self.session_length):
                if not self.write(connection) or self.ledger.stopped.wait(0.2):
                    break
            connection.close()

    def write(self, connection):
        row = next(self.ledger.numbers)
        insert = f"INSERT INTO app.ledger VALUES ({row})"
        for statement in ("BEGIN", insert, "COMMIT"):
            try:
                connection.cursor().execute(statement)
            except DRIVER_ERRORS as error:
                if code_of(error) in FENCED:
                    self.ledger.note("refused", error)
                elif statement == "BEGIN" and code_of(error) in ENDED:
                    self.ledger.note("ended while idle", error)
                elif statement == "COMMIT":
                    self.ledger.unknown.add(row)
                    self.ledger.note("unknown", error)
                else:
                    self.ledger.note("rolled back", error)
                return False
        self.ledger.acknowledged.add(row)
        self.commits += 1
        return True


class Ledger:
    """The record of one protocol. Its clients run from `start` to `settle`."""

    def __init__(self, protocol, authority):
        self.protocol = protocol
        self.authority = authority
        self.numbers = itertools.count(1)
        self.acknowledged = set()
        self.unknown = set()
        # The messages of the errors since `start`, by outcome.
        self.errors = collections.defaultdict(list)
        self.stopped = threading.Event()
        self.clients = []

    def note(self, outcome, error):
        self.errors[outcome].append(str(error))

    def start(self):
        self.errors.clear()
        self.stopped.clear()
        self.clients = [Client(self, length) for length in SESSION_LENGTHS]
        for client in self.clients:
            client.start()
        self.await_commits()

    def await_commits(self):
        """Waits until every client has committed again."""
        for client in self.clients:
            goal = client.commits + 2
            wait_for(
                f"commits on {self.protocol}",
                lambda client=client, goal=goal: client.commits >= goal,
                pause=0.1,
            )

    def settle(self, primary):
        """Stops the clients, and compares what they were told with the primary's rows."""
        self.stopped.set()
        for client in self.clients:
            client.join()
        rows = {row for (row,) in primary.sql("SELECT id FROM app.ledger")}
        lost = self.acknowledged - rows
        expect(not lost, f"{primary.name} lacks acknowledged rows: {sorted(lost)}")
        phantoms = rows - self.acknowledged - self.unknown
        expect(not phantoms, f"{primary.name} has refused rows: {sorted(phantoms)}")
        counts = [f"{sum(client.commits for client in self.clients)} committed"]
        counts += [f"{len(found)} {outcome}" for outcome, found in self.errors.items()]
        print(f"   {self.protocol}: {', '.join(counts)}, none lost")

    def expect_no_harm(self):
        for outcome, messages in self.errors.items():
            expect(
                outcome == "ended while idle",
                f"{self.protocol}: {len(messages)} {outcome}, first: {messages[0]}",
            )
