# Short names for ./test.sh, which also works without make.

#   make sim                1,000 seeds of the group simulation
#   make sim SEED=0x5f1c    one of them, with its events
#   make sim-long           30,000 seeds
#   make chaos              real processes behind toxiproxy: two runs with all faults
#   make chaos SEED=0x5f1c  one run
#   make chaos-long         500 faults, then 200 ends of the leader
#   make bench ROWS="lean-128 fleet-few-*"

.PHONY: check test smoke all thorough format interop drill processes compiled pure small-cases model sim sim-long chaos chaos-long mutants mutation bench clean

check: test
	@./test.sh check

test:
	@./test.sh

smoke all format thorough interop drill processes compiled pure small-cases model mutants mutation:
	@./test.sh $@

bench:
	@./test.sh bench run $(foreach row,$(ROWS),--rows '$(row)')

sim sim-long chaos chaos-long:
	@SEED='$(SEED)' ./test.sh $@

clean:
	rm -rf dist build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis .coverage
	find . -name __pycache__ -not -path './.venv/*' -prune -exec rm -rf {} +
