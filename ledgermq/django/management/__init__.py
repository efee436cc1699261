"""What Django's manage.py loads."""
