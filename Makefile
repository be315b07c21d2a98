# What is done with the source. Programs are in .venv, which is made when it is missing.
VENV ?= .venv
PYTHON ?= python3
BIN = $(VENV)/bin

.PHONY: help check static lint format types imports native tests longtests lowest wine release manual reference pictures

help:  ## list the targets
	@sed -nE 's/^([a-z]+):.*## (.*)/make \1\t\2/p' Makefile | expand -t 18

check: static tests  ## run the static checks and the quick suite

static: lint format types imports  ## run all static checks

lint: $(VENV)/complete  ## run the linter
	$(BIN)/ruff check -q .

format: $(VENV)/complete  ## list the files that `ruff format .` or clang-format would change
	$(BIN)/ruff format -q --check .
	$(BIN)/clang-format --dry-run -Werror nebula/native/src/*.[ch]

types: $(VENV)/complete  ## check the types
	$(BIN)/mypy

imports: $(VENV)/complete  ## check which package may import which
	$(BIN)/lint-imports

native: $(VENV)/complete  ## compile the C extension after changing its source
	$(BIN)/python nebula/native/builder.py

tests: $(VENV)/complete  ## run the quick suite
	$(BIN)/trial -j2 tests

longtests: $(VENV)/complete  ## install what the long suite needs, and run it
	$(BIN)/python -m longtests

lowest: $(VENV)/complete  ## run the quick suite, or TESTS, with the lowest allowed versions of the dependencies
	$(BIN)/python -m longtests.platforms.lowest $(TESTS)

wine: $(VENV)/complete  ## run the client and the CLI with Python for Windows, under Wine
	$(BIN)/python -m longtests.platforms.wine

release: $(VENV)/complete  ## build the packages of a release in dist, and test them
	$(BIN)/python -m longtests.packaging.release

manual: $(VENV)/complete  ## build the manual in build/docs
	$(BIN)/sphinx-build -W docs build/docs

reference: $(VENV)/complete  ## regenerate the manual's reference pages and the types of Kafka's messages
	$(BIN)/python -m generators
	$(BIN)/python -m nebula.cli.settings_reference > docs/settings.md
	$(BIN)/python -m nebula.cluster.config_reference > docs/configs.md
	$(BIN)/python -m nebula.wire.differences docs/differences.md
	$(BIN)/python -m nebula.broker.kafka.reference docs

pictures: $(VENV)/complete  ## regenerate the manual's images
	$(BIN)/python docs/images/draw.py
	$(BIN)/python docs/images/recording.py

$(VENV)/complete: pyproject.toml setup.cfg
	$(PYTHON) -m venv $(VENV)
	$(BIN)/pip install -q -e '.[dev]'
	touch $@
