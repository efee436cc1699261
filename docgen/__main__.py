"""The command behind `./test.sh site`."""

import subprocess
import sys
from pathlib import Path

import click

from . import reference, site


@click.command()
@click.option("--check", is_flag=True, help="Fail if a generated file is out of date.")
@click.option(
    "--output", type=click.Path(path_type=Path), default=reference.ROOT / "build" / "site"
)
def main(check: bool, output: Path) -> None:
    """Write the generated files, then build the site; a broken link fails."""
    for path, text in reference.generated_files().items():
        if not path.exists() or path.read_text("utf-8") != text:
            name = path.relative_to(reference.ROOT)
            if check:
                sys.exit(f"{name} is out of date. Run ./test.sh site, and commit the result.")
            path.write_text(text, "utf-8")
            click.echo(f"Wrote {name}")
    try:
        site.build(output.resolve())
    except subprocess.CalledProcessError:
        sys.exit("The site was not built: see above.")
    click.echo(f"Open {output / 'index.html'}")


main()
