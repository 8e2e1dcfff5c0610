"""Draws the terminal screen on standard input, with its ANSI colours, as an SVG picture. `screenshot.sh` runs it."""

import io
import sys

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

# Rich's own template draws a window and loads a font from the web. This one looks like the dashboard's picture.
TEMPLATE = """<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {terminal_width} {terminal_height}" font-size="{char_height}"
 xml:space="preserve" font-family="Menlo, 'DejaVu Sans Mono', Consolas, monospace">
<style>{styles}</style>
<defs>{lines}</defs>
<rect width="100%" height="100%" rx="8" fill="#14171c"/>
<g transform="translate(12 10)">{backgrounds}{matrix}</g>
</svg>
"""

columns = int(sys.argv[1])
screen = Text.from_ansi(sys.stdin.read())

# Two more columns and one more line make the margin.
console = Console(file=io.StringIO(), record=True, width=columns + 2)
console.print(screen, width=columns, no_wrap=True, overflow="ellipsis")
console.line()
sys.stdout.write(console.export_svg(theme=MONOKAI, code_format=TEMPLATE, font_aspect_ratio=0.602, unique_id="screen"))
