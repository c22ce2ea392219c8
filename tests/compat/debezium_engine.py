"""Script that runs a connector in Debezium's embedded engine, as a separate process.

Run it as `python debezium_engine.py FILE < PROPERTIES` in an environment that has pydbzengine. Each change event is
appended to FILE as one line: a JSON list of topic, key and value. The connector logs to stdout. The process runs until
a signal stops it.
"""

import sys

from pydbzengine import BasePythonChangeHandler, DebeziumEngine


class Writer(BasePythonChangeHandler):
    """Handler that flushes each batch to the file before Debezium marks the batch as processed.

    Keys and values arrive as single-line JSON and are written unchanged.
    """

    def __init__(self, file):
        self._file = file

    def handleJsonBatch(self, records):
        for record in records:
            self._file.write(f'["{record.destination()}",{record.key() or "null"},{record.value() or "null"}]\n')
        self._file.flush()


properties = dict(line.rstrip("\n").split("=", 1) for line in sys.stdin)
with open(sys.argv[1], "a", encoding="utf-8") as file:
    DebeziumEngine(properties, Writer(file), jvm_opts=["-Xms64m", "-Xmx512m"]).run()
