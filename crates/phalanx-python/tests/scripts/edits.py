"""Makes seeded random edits between submissions, and compares each result with that of a direct call.

The arguments are the executor's constructor, a salt for the cache or an empty string, and the seed.
"""

import functools
import importlib
import operator
import random
import sys
from pathlib import Path
from typing import Any

import phalanx

rate = 1
table = {"offset": 0}
model: Any = None


def helper(number: int) -> int:
    return number


class Model:
    bias = 0

    def apply(self, number: int) -> int:
        return helper(number) * rate + self.bias


def load() -> None:
    global model
    model = Model()


def through_initializer(number: int) -> Any:
    return model.apply(number)


def through_argument(value: Model) -> int:
    return value.apply(3) + table["offset"]


def through_string(number: int) -> Any:
    return eval("helper(number) + rate")


@functools.cache
def cached_rate() -> int:
    return rate


def through_cache(number: int) -> int:
    return cached_rate() + number


def through_module(number: int) -> Any:
    return own.work(number)


def write_module(value: int) -> None:
    source = f"""if True:
        import pathlib
        def work(number):
            return {value}, number, pathlib.Path(__file__).with_name("data.txt").read_text()
    """
    Path("own.py").write_text(source)
    importlib.invalidate_caches()


def edit(kind: int, value: int) -> None:
    global rate
    if kind == 0:
        rate = value
        cached_rate.cache_clear()
    elif kind == 1:
        table["offset"] = value
    elif kind == 2:
        exec(f"def helper(number): return number + {value}", globals())  # noqa: S102
    elif kind == 3:
        Model.bias = value
    elif kind == 4:
        Path("data.txt").write_text(str(value))
    else:
        write_module(value)
        # Without a reload, this process and its calls keep the old code.
        if kind == 5:
            importlib.reload(own)


write_module(0)
edit(4, 0)
own: Any = importlib.import_module("own")
load()

constructor, salt, seed = sys.argv[1:]
choices = random.Random(seed)
with operator.attrgetter(constructor)(phalanx)(initializer=load) as executor:
    pool = executor.options(cache=salt or False, max_running=1)
    shared = pool.put(Model())
    for step in range(40):
        edit(choices.randrange(7), choices.randrange(3))
        function: Any = choices.choice(
            [through_initializer, through_argument, through_string, through_cache, through_module]
        )
        argument = choices.choice([Model(), shared]) if function is through_argument else 2

        expected = function(Model() if argument is shared else argument)
        if choices.random() < 0.5:
            result = pool.submit(function, argument).result()
        else:
            [result] = pool.map(function, [argument])
        assert result == expected, (step, function, result, expected)
