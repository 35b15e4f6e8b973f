//! Where backups are: a directory, or an `s3://BUCKET/PREFIX` URL.
//!
//! An invalid URL may hold credentials, so no error repeats it.

use clap::builder::{TypedValueParser, ValueParserFactory};
use std::ffi::OsStr;
use std::path::PathBuf;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BackupLocation {
    Directory(PathBuf),
    /// `prefix` has no slash at either end, and is empty for the whole bucket.
    Bucket {
        bucket: String,
        prefix: String,
    },
}

impl BackupLocation {
    fn parse(text: &OsStr) -> Result<Self, &'static str> {
        let lossy = text.to_string_lossy();
        let is_scheme = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric());
        let Some((scheme, rest)) = lossy.split_once("://").filter(|(scheme, _)| is_scheme(scheme)) else {
            return match lossy.to_ascii_lowercase().as_str() {
                "" => Err("it is empty: give a directory, or s3://BUCKET/PREFIX"),
                path if path.starts_with("s3:") => {
                    Err("write s3://BUCKET/PREFIX with two slashes, or ./s3: for a directory")
                }
                _ => Ok(Self::Directory(text.into())),
            };
        };
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err("give a directory, or s3://BUCKET/PREFIX with the server in AWS_ENDPOINT_URL");
        }
        if rest.contains(['@', '?']) {
            return Err(
                "the URL cannot hold credentials or options (@ or ?): set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            );
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        if !is_name {
            return Err(
                "the URL must start with a bucket's name, as in s3://BUCKET/PREFIX; the server goes into AWS_ENDPOINT_URL",
            );
        }
        let prefix = prefix.trim_end_matches('/');
        let is_odd = |part: &str| matches!(part, "" | "." | "..") || part.contains(char::is_control);
        if text.to_str().is_none() || !prefix.is_empty() && prefix.split('/').any(is_odd) {
            return Err("the URL's prefix must be UTF-8, without control characters, `//`, `.` or `..`");
        }
        Ok(Self::Bucket { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

/// Parses a [`BackupLocation`]. clap's own parsers would quote the value in an error.
#[derive(Clone)]
pub(crate) struct LocationParser;

impl TypedValueParser for LocationParser {
    type Value = BackupLocation;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<BackupLocation, clap::Error> {
        BackupLocation::parse(value).map_err(|why| {
            let message = format!("invalid location of a backup: {why}\n");
            clap::Error::raw(clap::error::ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}

impl ValueParserFactory for BackupLocation {
    type Parser = LocationParser;

    fn value_parser() -> LocationParser {
        LocationParser
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_a_directory_or_a_bucket_with_a_prefix() {
        let parse = |text: &str| BackupLocation::parse(text.as_ref());
        let bucket =
            |prefix: &str| Ok(BackupLocation::Bucket { bucket: "b.1".into(), prefix: prefix.into() });
        assert_eq!(["s3://b.1", "s3://b.1/", "S3://b.1/x/y z/"].map(parse), ["", "", "x/y z"].map(bucket));
        for path in ["backups", "/a@b/c", "./s3://b"] {
            assert_eq!(parse(path), Ok(BackupLocation::Directory(path.into())));
        }
        for wrong in
            ["", "s3:/b/x", "s3://", "s3:///x", "s3://b//x", "s3://b/../x", "s3://host:9000/b", "gs://b/x"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn url_with_credentials_is_refused_without_repeating_them() {
        let urls = [
            "s3://id:hunter2@b/x",
            "s3://id:a/hunter2@b",
            "s3://b/x?key=hunter2",
            "https://id:hunter2@host/b",
        ];
        for url in urls {
            let refused = crate::args::command().try_get_matches_from(["capstan", "backup", "list", url]);
            let said = refused.expect_err(url).to_string();
            assert!(said.contains("AWS_") && !said.contains("hunter2"), "{said}");
        }
    }
}
