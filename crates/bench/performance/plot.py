"""Draws ratios as bars on a logarithmic axis, on which twice and half are equally long."""

import math
from html import escape

WIDTH = 720
# Where the axis and the first bar begin.
LEFT, TOP = 290, 64
RIGHT = WIDTH - 24
ROW, BAR = 32, 11
COLOURS = ("#e69f00", "#0072b2")


def text(x: float, y: float, content: str, anchor: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(content)}</text>'


def rectangle(x: float, y: float, width: float, height: float, colour: str) -> str:
    size = f'width="{width:.1f}" height="{height:.0f}"'
    return f'<rect x="{x:.1f}" y="{y:.0f}" {size} fill="{colour}"/>'


def draw(title: str, series: list[str], ratios: dict[str, list[float]]) -> str:
    """Each label has a ratio for each series."""
    doublings = [math.log2(ratio) for row in ratios.values() for ratio in row]
    low, high = min(math.floor(min(doublings)), -1), max(math.ceil(max(doublings)), 1)
    bottom = TOP + ROW * len(ratios)
    height = bottom + 30

    def x_of(doubling: float) -> float:
        return LEFT + (RIGHT - LEFT) * (doubling - low) / (high - low)

    # Opaque, for pages with a dark background.
    shapes = [rectangle(0, 0, WIDTH, height, "white"), text(WIDTH / 2, 22, title, "middle")]
    for index, (name, colour) in enumerate(zip(series, COLOURS, strict=True)):
        left = LEFT + 110 * index
        shapes += [rectangle(left, 38, BAR, BAR, colour), text(left + BAR + 6, 48, name, "start")]
    for tick in range(low, high + 1):
        x = x_of(tick)
        shapes.append(rectangle(x - 0.5, TOP, 1, bottom - TOP, "#ddd" if tick else "black"))
        shapes.append(text(x, bottom + 18, f"1/{2**-tick}" if tick < 0 else f"{2**tick}", "middle"))
    for index, (label, row) in enumerate(ratios.items()):
        y = TOP + ROW * index + (ROW - BAR * len(row)) / 2
        shapes.append(text(LEFT - 12, y + BAR + 4, label, "end"))
        for place, (ratio, colour) in enumerate(zip(row, COLOURS, strict=True)):
            start, end = sorted([x_of(0), x_of(math.log2(ratio))])
            shapes.append(rectangle(start, y + BAR * place, end - start, BAR, colour))
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    svg = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([svg, *shapes, "</svg>\n"])
