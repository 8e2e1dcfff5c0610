"""Copies the topic `in` to `out` with Quix Streams, until it is killed.

Usage: copy_quix.py BOOTSTRAP
"""

import sys

from quixstreams import Application

application = Application(broker_address=sys.argv[1], consumer_group="copier", auto_offset_reset="earliest")
application.dataframe(application.topic("in")).to_topic(application.topic("out"))
application.run()
