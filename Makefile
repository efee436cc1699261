# Short names for ./test.sh, which also works without make.

#   make sim                1,000 seeds of the group simulation
#   make sim SEED=0x5f1c    one of them, with its events
#   make sim-long           30,000 seeds
#   make chaos              real processes behind toxiproxy: two runs with all faults
#   make chaos SEED=0x5f1c  one run
#   make chaos-long         500 faults, then 200 ends of the leader
#   make bench ROWS="lean-128 fleet-few-*"

.PHONY: check test smoke all format sim sim-long chaos chaos-long mutants mutation bench clean

check: test
	@./test.sh check

test:
	@./test.sh

smoke all format:
	@./test.sh $@

sim:
	@./test.sh run tests.sim.group --jobs 2 --seeds 1000 --found --fresh-minutes 5 $(if $(SEED),--seed '$(SEED)')

sim-long:
	@./test.sh run tests.sim.group --jobs 2 --seeds 30000 --json build/sim-long.json

chaos:
	@./test.sh run tests.chaos run $(if $(SEED),--seed '$(SEED)')

chaos-long:
	@./test.sh run tests.chaos long

mutants:
	@./test.sh run tests.mutants

mutation:
	@./test.sh run tests.mutants.mutation

bench:
	@./test.sh run bench run $(foreach row,$(ROWS),--rows '$(row)')

clean:
	rm -rf dist build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis .coverage
	find . -name __pycache__ -not -path './.venv/*' -prune -exec rm -rf {} +
