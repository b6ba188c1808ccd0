"""Draws the brokers' memory over time as an SVG whose colors are readable on light and dark pages."""

import math

from incident.deployment import BUDGET_MIB, MIB
from incident.sampler import Samples

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 720, 300, 68, 704, 36, 256
LOW_MIB, HIGH_MIB = 1, 8192
GREY, RED, BLUE, GREEN = "#7d8590", "#e5484d", "#2f81f7", "#1f9d55"


def peak_bytes(samples: Samples) -> int:
    return max(max(sizes) for _, sizes in samples)


def size_text(size_bytes: float) -> str:
    return f"{size_bytes / (1 << 30):.1f} GiB" if size_bytes >= 1 << 30 else f"{size_bytes / MIB:.0f} MiB"


def draw(kafka: Samples, takeover: Samples, children: Samples) -> str:
    """Each line shows the largest of its brokers. A point is the highest sample among those that it stands for."""
    longest_s = max(samples[-1][0] for samples in (kafka, takeover, children))
    tick_s = next(step for step in (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 3600) if longest_s / step <= 8)

    def x(seconds: float) -> int:
        return round(LEFT + (RIGHT - LEFT) * seconds / longest_s)

    def y(size_bytes: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * math.log(max(size_bytes / MIB, LOW_MIB) / LOW_MIB, HIGH_MIB / LOW_MIB))

    def text(left: int, baseline: int, words: str, color: str = GREY, anchor: str = "start") -> str:
        weight = "" if color == GREY else ' font-weight="600"'
        return f'<text x="{left}" y="{baseline}" fill="{color}" text-anchor="{anchor}"{weight}>{words}</text>'

    def line(samples: Samples, color: str) -> str:
        highest: dict[int, int] = {}
        for seconds, sizes in samples:
            column = x(seconds) // 2 * 2
            highest[column] = max(highest.get(column, 0), *sizes)
        points = " ".join(f"{column},{y(size)}" for column, size in highest.items())
        return f'<polyline points="{points}" fill="none" stroke="{color}" stroke-width="2" stroke-linejoin="round"/>'

    title = "Memory per broker with 79 MiB batches and 200 readers of tiered storage (RssAnon, log scale)"
    root = (f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" role="img" '
            'font-family="Helvetica,Arial,sans-serif" font-size="13">')
    parts = [root, f"<title>{title}</title>", text(LEFT, 18, title)]
    for mib in (1, 4, 16, 64, 256, 1024, 4096):
        style = 'stroke-dasharray="6 4"' if mib == BUDGET_MIB else 'stroke-opacity=".25"'
        parts += [f'<path d="M{LEFT} {y(mib * MIB)}H{RIGHT}" stroke="{GREY}" {style}/>',
                  text(LEFT - 8, y(mib * MIB) + 4, size_text(mib * MIB).replace(".0", ""), anchor="end")]
    parts += [text(x(seconds), BOTTOM + 18, str(seconds), anchor="middle") for seconds in range(0, int(longest_s) + 1, tick_s)]
    end_x, end_y, budget_y = x(kafka[-1][0]), y(max(kafka[-1][1])), y(BUDGET_MIB * MIB)
    parts += [
        text((LEFT + RIGHT) // 2, HEIGHT - 8, "seconds under load", anchor="middle"),
        text(LEFT + 6, budget_y + 14, "weir's budget"),
        line(kafka, RED), line(children, GREEN), line(takeover, BLUE),
        f'<path d="M{end_x - 5} {end_y - 5}l10 10m0 -10l-10 10" stroke="{RED}" stroke-width="3"/>',
        text(min(end_x + 12, RIGHT - 360), end_y + 22, f"Kafka 3.9.2 fails at {size_text(peak_bytes(kafka))}: “Cannot reserve …”", RED),
        text(RIGHT, y(peak_bytes(takeover)) - 7, f"weir: peak {size_text(peak_bytes(takeover))}, no errors", BLUE, "end"),
        text(RIGHT, y(peak_bytes(children)) - 7, f"the JVM of its HDFS plug-in: peak {size_text(peak_bytes(children))}", GREEN, "end"),
        "</svg>\n"]
    return "\n".join(parts)
