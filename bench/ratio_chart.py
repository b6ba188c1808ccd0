#!/usr/bin/env python3
"""Draws the table of ratios in bench/README.md as bench/ratios.svg. With --check, fails if the chart is out of date."""

import argparse
import html
import math
import sys
from pathlib import Path

PAGE = Path(__file__).resolve().with_name("README.md")
WIDTH, LEFT, RIGHT, TOP, ROW = 860, 450, 800, 52, 18
TICKS = (0.25, 0.5, 1, 2, 4, 8, 16)
# Readable on light and dark pages.
GREY, RED, BLUE = "#7d8590", "#e5484d", "#2f81f7"
TITLE = "weir relative to its peer (log scale). A tick marks the gate; red misses it."


def x(ratio: float) -> int:
    return round(LEFT + (RIGHT - LEFT) * min(1, max(0, math.log(ratio / TICKS[0], TICKS[-1] / TICKS[0]))))


def text(left: int, baseline: int, words: str, anchor: str = "end", color: str = GREY) -> str:
    return f'<text x="{left}" y="{baseline}" text-anchor="{anchor}" fill="{color}">{html.escape(words.replace("`", ""))}</text>'


def draw(page: str) -> str:
    section = page.split("\n## Ratios\n")[1].split("\n## ")[0]
    rows = [[cell.strip(" *") for cell in line.split("|")[1:5]] for line in section.splitlines() if line.startswith("|")][2:]
    height = TOP + ROW * len(rows)
    parts = [(f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" '
              'font-family="Helvetica,Arial,sans-serif" font-size="12">'), f"<title>{TITLE}</title>", text(WIDTH // 2, 14, TITLE, "middle")]
    for tick in TICKS:
        parts += [f'<path d="M{x(tick)} {TOP - 10}V{height}" stroke="{GREY}" stroke-opacity="{0.8 if tick == 1 else 0.2}"/>',
                  text(x(tick), TOP - 15, f"{tick} ×", "middle")]
    for number, (load, peer, ratio, gate) in enumerate(rows):
        y, color = TOP + ROW * number, RED if gate and float(ratio) < float(gate) else BLUE
        parts += [text(LEFT - 10, y + 4, f"{load} / {peer}"), text(WIDTH - 14, y + 4, ratio, color=color),
                  f'<path d="M{x(1)} {y}H{x(float(ratio))}" stroke="{color}" stroke-width="9"/>']
        if gate:
            parts.append(f'<path d="M{x(float(gate))} {y - 7}v14" stroke="{GREY}" stroke-width="2"/>')
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    chart, path = draw(PAGE.read_text("utf-8")), PAGE.with_name("ratios.svg")
    if not parser.parse_args().check:
        path.write_text(chart, "utf-8")
    elif path.read_text("utf-8") != chart:
        sys.exit(f"{path} is out of date: run bench/ratio_chart.py")
