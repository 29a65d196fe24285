"""Finds the time zone of a periodic job."""

from datetime import UTC, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.settings.parsing import suggestion


def find_zone(zone: str | tzinfo) -> tzinfo:
    """Return the zone with this IANA name. Raises `InvalidValue`."""
    if isinstance(zone, tzinfo):
        return zone
    try:
        return UTC if zone.strip().upper() == "UTC" else ZoneInfo(zone.strip())
    except AttributeError, OSError, TypeError, ValueError, ZoneInfoNotFoundError:
        names = {name.lower(): name for name in available_timezones()}
    if isinstance(zone, str) and (name := names.get(zone.strip().lower())):
        return ZoneInfo(name)
    fix = suggestion(zone, names.values()) if names else "; this machine has no zones, so install tzdata"
    raise InvalidValue(f"'zone' must be a time zone such as 'Europe/Berlin', got {shortened(zone)}{fix}")
