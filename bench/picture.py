"""Draws the compilers in a trace of `mosexec --timeline` as SVG: picture.py TITLE < TRACE > PICTURE."""
import html
import json
import re
import sys

WIDTH, LEFT, RIGHT, ROW = 800, 90, 16, 18
COLOURS = ["#3572a5", "#2e7d4f", "#a55a1e"]
PIXELS_A_LETTER = 6.2


def text(x, y, words, more=""):
    return f'<text x="{x:.0f}" y="{y:.0f}"{more}>{html.escape(words)}</text>'


def rows(spans):
    """Puts each span into the first row that is free when it begins."""
    found = []
    for span in sorted(spans, key=lambda span: span["ts"]):
        free = (row for row in found if row[-1]["ts"] + row[-1]["dur"] <= span["ts"])
        row = next(free, None)
        if row is None:
            found.append(row := [])
        row.append(span)
    return found


events = json.load(sys.stdin)["traceEvents"]
nodes = {event["pid"]: event["args"]["name"] for event in events if event["name"] == "process_name"}
if len(nodes) < 2:
    sys.exit("picture.py: nothing left home, as when the machine is busy: run it on an idle one")
programs = [event for event in events if event.get("cat") == "program"]
end_us = max(span["ts"] + span["dur"] for span in programs)
scale = (WIDTH - LEFT - RIGHT) / end_us
parts = [text(12, 22, f"$ {sys.argv[1]}", ' font-size="14" font-weight="bold"')]
y = 36
for index, (node, name) in enumerate(sorted(nodes.items())):
    parts += [text(12, y + 12, name, ' font-size="13"'), text(12, y + 28, "host" if index else "home")]
    packed = rows(span for span in programs if span["pid"] == node and span["name"] in ("cc1", "cc1plus"))
    for at, row in enumerate(packed):
        for span in row:
            x, top, width = LEFT + span["ts"] * scale, y + at * ROW, max(span["dur"] * scale - 1, 1)
            colour = COLOURS[index % len(COLOURS)]
            parts.append(f'<rect x="{x:.0f}" y="{top}" width="{width:.0f}" height="{ROW - 2}" fill="{colour}"/>')
            source = re.search(r"\b\w+\.cc?\b", span["args"]["command"])
            if source and len(source[0]) * PIXELS_A_LETTER + 4 < width:
                parts.append(text(x + 3, top + 12, source[0], ' fill="#fff"'))
    y += max(len(packed), 2) * ROW + 12
parts.append(f'<path d="M{LEFT} {y - 4}H{WIDTH - RIGHT}" stroke="#888"/>')
for second in range(0, end_us // 10**6 + 1, 1 + end_us // (15 * 10**6)):
    parts.append(text(LEFT + second * 1e6 * scale, y + 10, f"{second} s", ' text-anchor="middle"'))
print(f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y + 20}" font-family="monospace" font-size="10">')
print(f'<rect width="{WIDTH}" height="{y + 20}" fill="#fff"/>', *parts, "</svg>", sep="\n")
