from tests.drill.production.site import libraries, site, wheels

__all__ = ["libraries", "site", "wheels"]
