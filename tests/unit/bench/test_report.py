"""Tables of CPU times and latencies."""

from bench import report
from tests.unit.bench.builders import result, row, sample


def cells(samples):
    lines = report.costs([row()], samples).splitlines()[2:]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def test_costs_of_both_sides_are_medians_of_the_rounds():
    def one(side, number, all_us):
        values = {"all_cpu_us": all_us, "leader_cpu_us": 5, "follower_cpu_us": 2, "per_s": 4000}
        values["others_cpu"] = 0.3 if side == "ours" else 0.5
        return sample(side, 0, number=number) | {"values": values}

    samples = [one("ours", n, us) for n, us in enumerate((10, 30, 11))]
    samples += [one("java", n, 20) for n in range(3)]
    assert cells(samples) == [
        ["g-l, java", "20.0", "", "5.00", "2.00", "", "4,000", "", "", "0.50", ""],
        ["g-l, ours", "11.0", "", "5.00", "2.00", "", "4,000", "", "", "0.30", "0.55"],
    ]


def test_costs_have_no_line_for_a_side_that_did_not_run():
    assert cells([sample("ours", 10, metric="all_cpu_us")]) == [["g-l, ours", "10.0", *[""] * 9]]


def test_a_detailed_row_shows_throughput_and_latencies_of_both_sides():
    samples = [
        sample("ours", 0) | {"values": {"per_s": 4000, "p50_us": 1500, "p99_us": 20_000}},
        sample("java", 0) | {"values": {"per_s": 1000, "p50_us": 3000}},
    ]
    page = report.markdown(result([row(detailed=True)], samples) | {"samples": samples})
    assert "| Messages/s | p50, ms | p99, ms |" in page
    assert "| aim reached | 4,000 : 1,000 | 1.50 : 3.00 |  |" in page
