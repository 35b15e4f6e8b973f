//! The value of `latency-tracking-info-percentiles`: numbers from 0 to 100, separated by single spaces.

/// Maximum number of percentiles. It is limited because INFO prints each one for every command.
const COUNT_MAX: usize = 100;

/// Checks a value and returns it as CONFIG GET shows it: with at most six decimals.
pub(super) fn check(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    if text.split(' ').count() > COUNT_MAX {
        return Err(format!("latency-tracking-info-percentiles takes at most {COUNT_MAX} percentiles"));
    }
    let one = |word: &str| {
        let number = word.parse::<f64>().ok().filter(|number| !number.is_nan());
        let number = number.ok_or("Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&number) {
            return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]");
        }
        Ok(format!("{:.6}", number.abs()).trim_end_matches('0').trim_end_matches('.').to_owned())
    };
    Ok(text.split(' ').map(one).collect::<Result<Vec<_>, &str>>()?.join(" "))
}
