# The commands of this repository. `make` alone lists them.

VENV ?= .venv
PYTHON ?= python3
ARGS ?=
PYTEST_ARGS ?=
SEEDS ?= 20
ITERATIONS ?= 1

BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip install --no-compile --quiet --quiet --disable-pip-version-check --root-user-action=ignore
# Each process starts its own servers. The slow tests wait more, so a fourth process pays off only for them.
PYTEST = $(BIN)/python -m pytest --no-loadscope-reorder
CHAOS := PYTHONPATH=ops $(BIN)/python -m chaos
CHAOS_OPTIONS = $(if $(SEED),--seed $(SEED),--seeds $(SEEDS)) $(if $(FAULTS),--faults $(FAULTS)) \
  $(if $(SECONDS),--seconds $(SECONDS)) $(if $(OUTAGE),--outage $(OUTAGE))
CHECKED_TESTS := tests/conftest.py tests/support tests/guards
CELERY_TESTS := tests/beatshard/celery_beat tests/beatshard/delayed/test_celery_behaviour.py tests/e2e/test_tracking.py \
  $(wildcard tests/e2e/test_*canvas*.py tests/e2e/test_celery_*.py) tests/platform/workflows/test_canvas.py

# The tests start hundreds of processes: what one has compiled serves the next.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.DELETE_ON_ERROR:
.PHONY: help dev install check constraints docs site test test-slow test-celery test-image test-long release-check search root lint format types services bench image fuzz chaos chaos-mutants failover zone-loss clean offline-images compose-test cluster-test

help: ## List the commands
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-14s %s\n", $$1, $$2}' $(firstword $(MAKEFILE_LIST))

dev: $(VENV)/.dev ## Start tocsin with everything it needs on this machine; ARGS="--port 8000"
	@$(BIN)/tocsin dev $(ARGS)

install: $(VENV)/.test ## Make the virtual environment, with all that development needs

test: services install lint ## Unpack missing servers, and test every feature on real services; PYTEST_ARGS="-k name", TEST_WORKERS=0 for one process
	@$(PYTEST) -n $(or $(TEST_WORKERS),3) -m "not slow" $(PYTEST_ARGS)

test-slow: services install ## The tests that CI adds: outages, upgrades, chaos, the image, random sequences, further cases
	@$(PYTEST) -n $(or $(TEST_WORKERS),4) -m "slow and not long" $(PYTEST_ARGS)

test-celery: services install ## The quick tests of beat and of the hook on Celery 5.6, which CI adds; the other targets use 5.7
	@$(BIN)/python -m tests.support.older_celery --no-loadscope-reorder -n $(or $(TEST_WORKERS),4) -m "not slow" $(CELERY_TESTS) $(PYTEST_ARGS)

test-image: root services install ## Build the container image in a private Docker engine, and test it
	@$(BIN)/python -m pytest -m "image and not long" $(PYTEST_ARGS)

test-long: services install ## The tests that are too long for CI; select with PYTEST_ARGS
	@$(BIN)/python -m pytest -m long --timeout=1800 $(PYTEST_ARGS)

release-check: root services install ## The release gate: other versions, upgrades and earlier failures, on one commit; ARGS="--only matrix"
	@TEST_OMIT_NOTHING=1 $(BIN)/python ops/release/check.py $(ARGS)

search: services install ## Run the random tests with new seeds for MINUTES (60), and then the mutants
	@MAKEFLAGS= ARGS= TEST_OMIT_NOTHING=1 $(BIN)/python ops/release/search.py $(if $(MINUTES),--minutes $(MINUTES)) $(ARGS)

check: lint types ## Check in a minute, without services: style, types, and the tests that need none and are quick
	@$(BIN)/python -m pytest -q -n auto --maxprocesses 4 -p no:celery -p no:docker_tools \
	  -m "not (integration or slow or hypothesis)"

lint: $(VENV)/.test ## Check style, formatting and the direction of imports
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/lint-imports --no-logo --cache-dir $(VENV)/import-linter > $(VENV)/page || { cat $(VENV)/page; exit 1; }

format: $(VENV)/.test ## Bring the code into form
	@$(BIN)/ruff check --fix --quiet .
	@$(BIN)/ruff format .

docs: services $(VENV)/.test ## Generate from the code: the reference pages, the schema, the dashboard, the client without asyncio
	@$(BIN)/python ops/synchronous_client.py
	@$(BIN)/python -m tocsin.config.settings_page > $(VENV)/page && cp $(VENV)/page docs/reference/settings.md
	@$(BIN)/python -m tocsin_api.generate docs/reference
	@$(BIN)/python ops/python_reference.py > $(VENV)/page && cp $(VENV)/page docs/reference/python-reference.md
	@PYTHONPATH=. $(BIN)/python ops/schema_page.py > $(VENV)/page && cp $(VENV)/page docs/internals/schema.sql
	@$(BIN)/python ops/chart_task_kinds.py > $(VENV)/page && cp $(VENV)/page ops/helm/tocsin/task_kinds.json
	@cp ops/prometheus/alerts.yml ops/helm/tocsin/files/
	@$(BIN)/python ops/grafana/dashboard.py > $(VENV)/page && cp $(VENV)/page ops/grafana/tocsin.json

site: $(VENV)/.test ## Build the manual as a site in build/site; read it with `python3 -m http.server -d build/site`
	@$(BIN)/python ops/manual_site.py build/site

constraints: $(VENV)/.test ## Pin the dependencies of the image and of setup.sh; ARGS=--upgrade for the newest versions
	@echo flower | $(BIN)/uv pip compile --quiet --universal --python-version 3.15 --no-annotate --extra dev --extra otel \
	  --custom-compile-command "make constraints" --output-file constraints.txt $(ARGS) pyproject.toml - > /dev/null

types: $(VENV)/.test ## Check the types
	@$(BIN)/mypy --no-error-summary
	@$(BIN)/mypy --no-error-summary --platform darwin --cache-dir .mypy_cache/darwin
	@MYPYPATH=.:tests/apps:ops:ops/bench $(BIN)/mypy --no-error-summary $(CHECKED_TESTS) ops

services: | $(BIN)/python ## Unpack the servers that the tests need and this machine lacks into build/services; needs apt, but no root
	@$(BIN)/python -m ops.services.install $(SERVICES)

fuzz: services $(VENV)/.test ## Every operation of the API with EXAMPLES (200) requests made from its schema
	@FUZZ_EXAMPLES=$(or $(EXAMPLES),200) $(BIN)/python -m pytest -s --timeout 0 tests/e2e/test_openapi_fuzz.py

bench: services $(VENV)/.test ## Measure everything, ITERATIONS times; ARGS="--main" for the main pages, "--only size" for one, "--small" to try it
	@$(BIN)/python ops/bench/schedules.py
	@$(BIN)/python ops/bench/all.py --iterations $(ITERATIONS) $(ARGS)

chaos: services $(VENV)/.test ## Break a cluster on purpose and judge what it did; SEEDS=20, or SEED=7, FAULTS=a,b, SECONDS=80, OUTAGE=180; WORKFLOWS=1000 for those
	@$(if $(WORKFLOWS),$(CHAOS).workflows --flows $(WORKFLOWS) --seeds $(SEEDS),$(CHAOS) $(CHAOS_OPTIONS)) $(ARGS)

chaos-mutants: services $(VENV)/.test ## Show that the judge finds each known defect; MUTANT=name for one
	@$(CHAOS).mutate $(if $(MUTANT),--mutant $(MUTANT))

failover: services $(VENV)/.test ## Measure fail-over, graceful stops, moved partitions and the cluster at rest
	@$(CHAOS).failover $(ARGS)

zone-loss: services $(VENV)/.test ## Kill one of three zones, with the primary PostgreSQL server, and count missed and repeated runs
	@$(CHAOS).zone_loss $(ARGS)

image: ## Build the container image tocsin:dev, reproducibly and with a list of its components
	@PYTHON=$(PYTHON) ops/offline/images.sh tocsin

offline-images: ## Build substitutes for the official images of compose.yaml, for a machine without a registry
	@ops/offline/images.sh servers

compose-test: $(VENV)/.dev ## Use `docker compose up` as a developer does; ARGS=--official pulls the official images
	@PYTHONPATH=ops $(BIN)/python -m cluster.development $(ARGS)

cluster-test: ## Start a replicated cluster in containers, load it, kill parts of it and judge; ARGS=--official
	@PYTHONPATH=ops $(PYTHON) -m cluster $(ARGS)

clean: ## Remove what was built, the virtual environment included
	rm -rf $(VENV) build dist .pytest_cache .mypy_cache .ruff_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

root:
	@[ "$$(id -u)" = 0 ] || { echo "make $(MAKECMDGOALS) starts a Docker engine, which needs root. Use sudo." >&2; exit 1; }

# A stamp is newer than pyproject.toml as long as nothing has to be installed.
$(BIN)/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info[:2] != (3, 15))' || \
	  { echo "tocsin needs Python 3.15; choose it: make PYTHON=python3.15" >&2; exit 1; }
	@PYTHON=$(PYTHON) ops/services/venv.sh $(VENV)

$(VENV)/.dev: pyproject.toml constraints.txt | $(BIN)/python
	@echo "installing tocsin into $(VENV)"
	@$(PIP) --constraint constraints.txt --editable '.[dev]'
	@touch $@

$(VENV)/.test: pyproject.toml constraints.txt | $(BIN)/python
	@echo "installing tocsin and its tests into $(VENV)"
	@$(PIP) --constraint constraints.txt --editable '.[test,bench]'
	@# Compiles what the tests import once, and not in each of their processes. The tests report any error.
	@$(BIN)/python -m pytest --collect-only -p no:cacheprovider >/dev/null 2>&1 || true
	@touch $@ $(VENV)/.dev
