"""`nebula completion SHELL`: the script with which a shell completes our commands."""

import click
from click.shell_completion import get_completion_class


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print the completion script for SHELL. For bash: eval "$(nebula completion bash)"."""
    from nebula.cli.main import root

    kind = get_completion_class(shell)
    assert kind is not None
    click.echo(kind(root, {}, "nebula", "_NEBULA_COMPLETE").source())
