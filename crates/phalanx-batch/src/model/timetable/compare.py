"""Compares the next five ticks of random expressions with croniter. The test `ticks_agree_with_croniter` runs it.

`generate` prints cases as EXPRESSION, ZONE and START. `compare` reads them back with our ticks in a fourth column.
The only allowed difference is that croniter fires a named hour twice when the clocks go back.
"""

import collections
import json
import random
import sys
import zoneinfo
from datetime import datetime, timedelta

from croniter import CroniterBadDateError, croniter

CASES = 10_000
ZONES = ["UTC", "Europe/Berlin", "America/New_York", "America/Santiago", "Asia/Kolkata", "Australia/Lord_Howe", "Africa/Cairo"]
MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
MACROS = ["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"]

# The machine's own database may be old.
zoneinfo.reset_tzpath([])


def field(low, high, star, names=()):
    def value(number):
        named = number - low < len(names) and random.random() < 0.4
        return random.choice([str.lower, str.upper])(names[number - low]) if named else str(number)

    def element():
        first, last = sorted(random.sample(range(low, high + 1), 2))
        span = f"{value(first)}-{value(last)}"
        return random.choice([value(first), value(last), span, f"{span}/{random.randint(1, high // 2)}"])

    if random.random() < star:
        return random.choice(["*", "*", "*", f"*/{random.randint(2, high // 2 + 1)}"])
    return ",".join(element() for _ in range(random.choice([1, 1, 1, 2, 3])))


def generate():
    random.seed(1)
    for _ in range(CASES):
        fields = [field(0, 59, 0.3), field(0, 23, 0.4), field(1, 31, 0.7), field(1, 12, 0.7, MONTHS)]
        fields.append(field(0, 7, 0.6, DAYS))
        if random.random() < 0.03:
            fields[2] = "L"
        elif random.random() < 0.03:
            fields[2], fields[4] = "*", f"{random.choice(DAYS)}#{random.randint(1, 5)}"
        every = random.choice(MACROS) if random.random() < 0.01 else " ".join(fields)
        zone, start = random.choice(ZONES), random.randrange(1_767_225_600, 2_082_758_400)
        # A third of the cases start shortly before a change of the clocks, if the zone has one.
        if random.random() < 0.33:
            hours = range(start, start + 366 * 86_400, 3_600)
            days = (day for day in hours[::24] if offset(day, zone) != offset(day + 86_400, zone))
            day = next(days, None)
            if day is not None:
                change = next(at for at in range(day, day + 90_000, 3_600) if offset(at, zone) != offset(day, zone))
                start = change - random.randrange(random.choice([7_200, 14_400, 100_000]))
        print(every, zone, start, sep="\t")


def local(at, zone):
    return datetime.fromtimestamp(at, zoneinfo.ZoneInfo(zone))


def offset(at, zone):
    return local(at, zone).utcoffset()


def matches(every, start):
    """Yields croniter's times. The option selects the rule of Vixie cron for the two day fields."""
    times = croniter(every, start, implement_cron_bug=True, max_years_between_matches=50)
    try:
        while True:
            yield times.get_next(datetime)
    except CroniterBadDateError:
        return


def first_five(times, start):
    found = []
    for at in times:
        if at > (found[-1] if found else start):
            found.append(at)
        if len(found) == 5:
            break
    return found


def by_our_rule(every, zone, start):
    """Takes local times from croniter, and places them in real time with zoneinfo and the documented rule."""
    hours = croniter(every).expanded[1]
    is_hourly, found = hours == ["*"] or len(hours) == 24, set()
    for time in matches(every, local(start, zone).replace(tzinfo=None) - timedelta(hours=2)):
        first, second = (int(time.replace(tzinfo=zoneinfo.ZoneInfo(zone), fold=fold).timestamp()) for fold in (0, 1))
        if first <= second:
            found |= {first, second} if is_hourly else {first}
        elif not is_hourly:
            found.add(next(at for at in range(second, first + 60, 60) if offset(at, zone) != offset(second, zone)))
        later = sorted(at for at in found if at > start)
        if len(later) >= 5 and min(first, second) > later[4]:
            break
    return first_five(sorted(found), start)


def cause(every, zone, start, ours):
    theirs = first_five((int(time.timestamp()) for time in matches(every, local(start, zone))), start)
    if ours == theirs:
        return "equal"
    if ours == by_our_rule(every, zone, start):
        at = min(set(ours) ^ set(theirs))
        before, after = offset(at - 86_400, zone), offset(at + 86_400, zone)
        if before > after:
            return "a repeated hour"
    print("unexplained:", every, zone, start, ours, theirs, sep="\t")
    return "unexplained"


def compare():
    cases = (line.rstrip("\n").split("\t") for line in sys.stdin)
    counts = collections.Counter(cause(every, zone, int(start), json.loads(ours)) for every, zone, start, ours in cases)
    print(dict(counts))
    sys.exit(counts["unexplained"] > 0 or counts.total() != CASES)


{"generate": generate, "compare": compare}[sys.argv[1]]()
