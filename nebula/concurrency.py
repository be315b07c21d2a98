"""Sends blocking requests concurrently, so that one slow node does not delay the responses of the others."""

from collections.abc import Callable, Iterable

MAX_THREADS = 16


def map_concurrently[T, R](request: Callable[[T], R], items: Iterable[T], max_threads: int = MAX_THREADS) -> list[R]:
    """Call `request` for all items concurrently, and return the results in the order of the items."""
    from concurrent.futures import ThreadPoolExecutor  # imported on use, because it slows the start of every command

    with ThreadPoolExecutor(max_threads) as pool:
        return list(pool.map(request, items))


def first_result[T, R](request: Callable[[T], R | None], items: Iterable[T]) -> R | None:
    """Call `request` for all items concurrently, and return the first result that is not None.

    The remaining calls are not awaited.
    """
    from concurrent.futures import ThreadPoolExecutor, as_completed

    pool = ThreadPoolExecutor(MAX_THREADS)
    try:
        results = (future.result() for future in as_completed([pool.submit(request, item) for item in items]))
        return next((result for result in results if result is not None), None)
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
