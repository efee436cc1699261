"""A Django project whose views send messages, and whose worker consumes them.

docs/django.md says how to run it. The name server is that of NAMESRV_ADDR, else localhost:9876.
"""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    execute_from_command_line()
