# What is done with the source. Programs are in .venv, which is made when it is missing.
VENV ?= .venv
PYTHON ?= python3
BIN = $(VENV)/bin
NEWEST = .venv-newest

.PHONY: help check static lint format types imports tidy native test tests test-gate test-full coverage lock
.PHONY: lowest wine release manual reference pictures

help:  ## list the targets
	@sed -nE 's/^([a-z-]+):.*## (.*)/make \1\t\2/p' Makefile | expand -t 18

check: static test  ## run the static checks and the quick tier

static: lint format types imports tidy  ## run all static checks

lint: $(VENV)/with-check  ## run the linter
	$(BIN)/ruff check -q .

format: $(VENV)/with-check  ## list the files that `ruff format .` or clang-format would change
	$(BIN)/ruff format -q --check .
	$(BIN)/clang-format --dry-run -Werror nebula/native/src/*.[ch]

types: $(VENV)/with-check  ## check the types
	$(BIN)/mypy

imports: $(VENV)/with-check  ## check which package may import which
	$(BIN)/lint-imports

tidy: $(VENV)/with-check  ## check the size limits, import cycles, the public API, and what texts refer to
	$(BIN)/trial --temp-directory _trial_temp_tidy tests.system.test_tidy tests.system.test_declarations tests.system.test_public_api

native: $(VENV)/with-server  ## compile the C extension after changing its source
	$(BIN)/python nebula/native/builder.py

test: $(VENV)/with-$(if $(P),dev,test)  ## run the quick tier, or with P=broker/mirrors all tiers of a subject
	$(if $(P),$(BIN)/python -m tests $(OPTIONS) $(P),$(BIN)/trial -j3 $(OPTIONS) tests)

tests: test

test-gate: $(VENV)/with-dev  ## run the tests that CI adds to the quick tier
	$(BIN)/python -m tests --tier gate $(OPTIONS) $(P)

test-full:  ## run all tiers with the newest dependencies; takes OPTIONS="--part 1/3" and OPTIONS=--resume
	$(PYTHON) -m venv $(NEWEST)
	$(NEWEST)/bin/pip install -q --upgrade --upgrade-strategy eager -e '.[dev]'
	$(NEWEST)/bin/python -m tests --logs build/tests-full $(OPTIONS) $(P)

coverage: $(VENV)/with-dev  ## list the branches of the package P that its quick tests do not reach
	$(BIN)/coverage run --branch --source nebula/$(P) -m twisted.trial $(subst /,.,$(patsubst %/,%,tests/$(P)))
	$(BIN)/coverage report --show-missing --skip-covered

lock: $(VENV)/with-dev  ## lock the newest versions of the dependencies for CI
	$(BIN)/uv pip compile -q --upgrade --extra dev --no-annotate --custom-compile-command 'make lock' \
		-o tests/constraints.txt pyproject.toml

lowest: $(VENV)/with-dev  ## run the quick tier, or TESTS, with the lowest allowed versions of the dependencies
	$(BIN)/python -m tests.platforms.lowest $(TESTS)

wine: $(VENV)/with-dev  ## run the client and the CLI with Python for Windows, under Wine
	$(BIN)/python -m tests.platforms.wine

release: $(VENV)/with-dev test-full  ## run all tiers, build the packages of a release in dist, and test them
	$(BIN)/python -m tests.system.packaging.release

manual: $(VENV)/with-manual  ## build the manual in build/docs
	$(BIN)/sphinx-build -W docs build/docs

reference: $(VENV)/with-server  ## regenerate the manual's reference pages and the types of Kafka's messages
	$(BIN)/python -m generators
	$(BIN)/python -m nebula.cli.settings_reference > docs/settings.md
	$(BIN)/python -m nebula.cluster.config_reference > docs/configs.md
	$(BIN)/python -m nebula.wire.differences docs/differences.md
	$(BIN)/python -m nebula.broker.kafka.reference docs

pictures: $(VENV)/with-dev  ## regenerate the manual's images
	$(BIN)/python docs/images/draw.py
	$(BIN)/python docs/images/recording.py

# Each target installs only the extra that it needs. The file records that it is installed.
$(VENV)/with-%: pyproject.toml setup.cfg tests/constraints.txt
	$(PYTHON) -m venv $(VENV)
	$(BIN)/pip install -q -c tests/constraints.txt -e '.$(if $(filter server,$*),,[$*])'
	touch $@ $(addprefix $(VENV)/with-,$(INCLUDED_$*))
INCLUDED_test = server
INCLUDED_check = server test
INCLUDED_manual = server
INCLUDED_dev = server test check manual
