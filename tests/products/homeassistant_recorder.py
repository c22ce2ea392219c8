"""Home Assistant's recorder: stores ten days of sensor states, reads their history, and purges the older half."""

import asyncio
import logging
import os
from datetime import timedelta
from logging.handlers import BufferingHandler
from pathlib import Path

from homeassistant import config_entries, core, loader
from homeassistant.components.recorder import get_instance, history, tasks
from homeassistant.helpers import device_registry, entity_registry, issue_registry, recorder, translation
from homeassistant.setup import async_setup_component
from homeassistant.util import dt
from sqlalchemy import text

SENSORS = [f"sensor.room_{number}" for number in range(100)]
STEPS = 120
STEP = timedelta(hours=2)
BEGAN = dt.utcnow() - STEPS * STEP + STEP / 2


async def start():
    hass = core.HomeAssistant(str(Path.cwd()))
    hass.config.skip_pip = True
    loader.async_setup(hass)
    translation.async_setup(hass)
    hass.config_entries = config_entries.ConfigEntries(hass, {})
    await hass.config_entries.async_initialize()
    for registry in (device_registry, entity_registry, issue_registry):
        await registry.async_load(hass)
    recorder.async_initialize_recorder(hass)
    options = {"db_url": os.environ["DATABASE_URL"], "auto_purge": False, "commit_interval": 3600}
    assert await async_setup_component(hass, "recorder", {"recorder": options})
    await hass.async_start()
    await get_instance(hass).async_recorder_ready.wait()
    return hass


async def settle(hass):
    """Wait until the recorder has committed. A purge queues its next batch, so one wait may not be enough."""
    await hass.async_block_till_done()
    get_instance(hass).queue_task(tasks.SynchronizeTask(committed := asyncio.Event()))
    await committed.wait()


def execute(hass, statement):
    with recorder.session_scope(hass=hass) as session:
        result = session.execute(text(statement))
        return result.scalar() if result.returns_rows else None


def read_history(hass, steps):
    """Read one day of five sensors, as a dashboard does. The first state of each is that at the start of the day."""
    for step in steps:
        since, sensors = BEGAN + (step + 0.5) * STEP, SENSORS[step % 20 :: 20]
        found = history.get_significant_states(hass, since, since + 12 * STEP, sensors)
        for sensor in sensors:
            assert [int(each.state) for each in found[sensor]] == [*range(step, step + 13)], found[sensor]
        last = history.get_last_state_changes(hass, 3, sensors[0])[sensors[0]]
        assert [int(each.state) for each in last] == [*range(STEPS - 3, STEPS)], last


async def record_and_purge(hass):
    run = get_instance(hass).async_add_executor_job
    for step in range(STEPS):
        for sensor in SENSORS:
            attributes = {"friendly_name": sensor, "unit_of_measurement": "W", "battery": 100 - step // 40}
            hass.states.async_set(sensor, str(step), attributes, timestamp=(BEGAN + step * STEP).timestamp())
        await settle(hass)
    await run(execute, hass, "ANALYZE")  # as autovacuum would have done in those days
    await run(read_history, hass, range(0, STEPS - 13, 3))
    for days in range(9, 4, -1):
        await hass.services.async_call("recorder", "purge", {"keep_days": days}, blocking=True)
        for _ in range(3):
            await settle(hass)
    assert await run(execute, hass, "SELECT count(*) FROM states") == len(SENSORS) * STEPS // 2
    await run(read_history, hass, range(STEPS // 2, STEPS - 13, 3))


async def main():
    errors = BufferingHandler(1_000_000)  # The recorder logs a failed statement and continues.
    errors.setLevel(logging.ERROR)
    logging.basicConfig(handlers=[logging.StreamHandler(), errors])
    hass = await start()
    try:
        await record_and_purge(hass)
    finally:
        await hass.async_stop()
    assert not errors.buffer, errors.buffer[0].getMessage()
    print(f"{len(SENSORS) * STEPS:,} states recorded, their history read, and half of them purged")


asyncio.run(main())
