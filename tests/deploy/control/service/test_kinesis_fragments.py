"""A split record can be put together again. The checksum is compared with an example from RFC 3720."""

from __future__ import annotations

import asyncio
import json

from deploy.control.service.kinesis_fragments import crc32c, split_record


def test_fragments_fit_every_target_and_restore_the_row() -> None:
    row = {"id": 1, "text": "€" * 160_000 + '"' * 500_000}
    record = json.dumps({"type": "full", "op": "c", "before": None, "after": row}, ensure_ascii=False).encode()
    records = asyncio.run(split_record(record))
    main, *fragments = map(json.loads, records)
    assert max(map(len, records)) < 1_000_000
    assert (main["type"], main["op"], main["after"]) == ("chunked", "c", None)
    assert [each["index"] for each in fragments] == [*range(main["chunked"]["after"]["total_fragments"])]
    assert json.loads("".join([each["data"] for each in fragments])) == row


def test_checksum() -> None:
    assert asyncio.run(crc32c(bytes(range(32)))) == 0x46DD794E
