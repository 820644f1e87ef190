"""Producers and workers of PgQueuer. Each job must run exactly once."""

import asyncio
from datetime import timedelta

import asyncpg
from pgqueuer import PgQueuer
from pgqueuer.core.completion import CompletionWatcher
from pgqueuer.db import AsyncpgDriver
from pgqueuer.models import Job
from pgqueuer.queries import Queries

JOBS = 20
done: list[bytes | None] = []


async def new_worker() -> PgQueuer:
    worker = PgQueuer(AsyncpgDriver(await asyncpg.connect()))

    @worker.entrypoint("pick")
    async def pick(job: Job) -> None:
        done.append(job.payload)

    @worker.entrypoint("press", concurrency_limit=1)
    async def press(job: Job) -> None:
        done.append(job.payload)

    return worker


async def produce(entrypoint: str) -> list[bytes]:
    driver = AsyncpgDriver(await asyncpg.connect())
    queries = Queries(driver)
    payloads = [f"{entrypoint} {number}".encode() for number in range(JOBS)]
    async with CompletionWatcher(driver, queries=queries) as watcher:
        ids = [(await queries.enqueue(entrypoint, payload))[0] for payload in payloads]
        assert set(await asyncio.gather(*map(watcher.wait_for, ids))) == {"successful"}
    return payloads


async def main() -> None:
    workers = [await new_worker() for _ in range(3)]
    async with asyncio.TaskGroup() as tasks:
        for worker in workers:
            tasks.create_task(worker.run(batch_size=3))
        picked, pressed = await asyncio.gather(produce("pick"), produce("press"))
        for worker in workers:
            worker.shutdown.set()
    assert sorted(done, key=str) == sorted(picked + pressed, key=str), done

    queries = Queries(AsyncpgDriver(await asyncpg.connect()))
    hour = timedelta(hours=1)
    assert await queries.job_duration_percentiles(hour)
    assert await queries.throughput_timeseries(hour)
    assert await queries.schema_info()
    statistics = await queries.log_statistics(1000)
    assert sum(row.count for row in statistics if row.status == "successful") == 2 * JOBS


asyncio.run(main())
