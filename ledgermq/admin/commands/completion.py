"""`mqadmin completion`: print the script with which a shell completes subcommands and options."""

import click
from click.shell_completion import get_completion_class

from ledgermq.admin.command import Command


@click.command(
    "completion",
    cls=Command,
    help="Print the script with which a shell completes subcommands and options.",
    examples="""
        source <(mqadmin completion bash)     in ~/.bashrc
        source <(mqadmin completion zsh)      in ~/.zshrc
        mqadmin completion fish | source      in ~/.config/fish/config.fish
    """,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Write click's script for the shell."""
    found = get_completion_class(shell)
    assert found is not None
    group = click.get_current_context().find_root().command
    click.echo(found(group, {}, "mqadmin", "_MQADMIN_COMPLETE").source())
