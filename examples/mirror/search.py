"""Prints the best matches in the index of mirror.py. Usage: search.py FILE WORD..."""

import sqlite3
import sys
from pathlib import Path

QUERY = """
SELECT channel, seq, username, snippet(search, 0, '[', ']', '…', 12)
FROM search JOIN messages ON messages.id = search.rowid
WHERE search MATCH ? ORDER BY rank LIMIT 20
"""

if len(sys.argv) < 3 or not Path(sys.argv[1]).is_file():
    sys.exit("Usage: search.py FILE WORD...  (mirror.py creates FILE)")
# The quotes keep FTS5 from reading a word as an operator.
words = " ".join('"{}"'.format(word.replace('"', '""')) for word in sys.argv[2:])
for channel, seq, username, snippet in sqlite3.connect(sys.argv[1]).execute(QUERY, [words]):
    line = f"{channel} #{seq} {username}: {snippet}"
    # A message must not control the terminal.
    print("".join(letter if letter.isprintable() else " " for letter in line))
