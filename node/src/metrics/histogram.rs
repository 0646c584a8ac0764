//! Histograms of durations, in Prometheus' text format.
use std::{
    fmt::Write,
    marker::PhantomData,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The upper bounds of a histogram's buckets, in milliseconds and ascending.
pub trait Bounds {
    const MS: &'static [f64];
}

pub struct Histogram<B> {
    /// The counts: one bucket for each bound, and one for longer durations.
    buckets: Box<[AtomicU64]>,
    micros: AtomicU64,
    bounds: PhantomData<B>,
}

impl<B: Bounds> Default for Histogram<B> {
    fn default() -> Histogram<B> {
        let buckets = (0..=B::MS.len()).map(|_| AtomicU64::new(0)).collect();
        Histogram { buckets, micros: AtomicU64::new(0), bounds: PhantomData }
    }
}

impl<B: Bounds> Histogram<B> {
    pub fn record(&self, took: Duration) {
        let millis = took.as_secs_f64() * 1e3;
        let bucket = B::MS.iter().position(|bound| millis <= *bound).unwrap_or(B::MS.len());
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.micros.fetch_add(took.as_micros() as u64, Relaxed);
    }

    pub fn render(&self, name: &str, help: &str, out: &mut String) {
        Self::render_head(name, help, out);
        self.render_series(name, "", out);
    }

    /// Writes the `HELP` and `TYPE` lines that come before all series of a histogram.
    pub fn render_head(name: &str, help: &str, out: &mut String) {
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} histogram\n");
    }

    /// Writes one series. `label` is empty, or a label such as `To="1"`.
    pub fn render_series(&self, name: &str, label: &str, out: &mut String) {
        let comma = if label.is_empty() { "" } else { "," };
        let braces = if label.is_empty() { String::new() } else { format!("{{{label}}}") };
        let mut count = 0;
        let bounds = B::MS.iter().map(|bound| (bound / 1e3).to_string()).chain(["+Inf".to_owned()]);
        for (bound, bucket) in bounds.zip(&self.buckets) {
            count += bucket.load(Relaxed);
            let _ = writeln!(out, "{name}_bucket{{{label}{comma}le=\"{bound}\"}} {count}");
        }
        let micros = self.micros.load(Relaxed);
        let _ = write!(out, "{name}_sum{braces} {}\n{name}_count{braces} {count}\n", micros as f64 / 1e6);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Two;

    impl Bounds for Two {
        const MS: &'static [f64] = &[1.0, 5.0];
    }

    #[test]
    fn each_bucket_has_all_durations_up_to_its_bound() {
        let histogram = Histogram::<Two>::default();
        for micros in [1_000, 1_001, 5_000, 9_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let mut text = String::new();
        histogram.render("x", "Help.", &mut text);
        let expected = "# HELP x Help.\n# TYPE x histogram\nx_bucket{le=\"0.001\"} 1\nx_bucket{le=\"0.005\"} 3\n\
                        x_bucket{le=\"+Inf\"} 4\nx_sum 0.016001\nx_count 4\n";
        assert_eq!(text, expected);
        text.clear();
        histogram.render_series("x", "To=\"1\"", &mut text);
        assert!(text.starts_with("x_bucket{To=\"1\",le=\"0.001\"} 1\n"), "{text}");
        assert!(text.ends_with("x_count{To=\"1\"} 4\n"), "{text}");
    }
}
