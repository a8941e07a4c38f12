//! The XML documents of the S3 API, with only the fields that this client reads.

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The response to a request that has failed.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ErrorDocument {
    pub(super) code: String,
    #[serde(default)]
    pub(super) message: String,
    /// The region of the bucket, if the request was signed for another one.
    pub(super) region: Option<String>,
}

/// The response to `ListObjectsV2`. `IsTruncated` is required, so that no other document counts as an empty listing.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listing {
    pub(super) is_truncated: bool,
    pub(super) next_continuation_token: Option<String>,
    /// `url` if the server has encoded the keys as requested.
    pub(super) encoding_type: Option<String>,
    #[serde(default)]
    pub(super) contents: Vec<ListedObject>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListedObject {
    pub(super) key: String,
    pub(super) size: u64,
    #[serde(default, rename = "ETag")]
    pub(super) etag: String,
    pub(super) last_modified: String,
}

/// The response to `CreateMultipartUpload`, and an entry of [`OpenUploads`].
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct OpenUpload {
    #[serde(default)]
    pub(super) key: String,
    pub(super) upload_id: String,
}

/// The response to `ListMultipartUploads`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct OpenUploads {
    pub(super) encoding_type: Option<String>,
    #[serde(default, rename = "Upload")]
    pub(super) uploads: Vec<OpenUpload>,
}

/// The response to a successful `CompleteMultipartUpload`. A failure may also have the status 200, with an
/// [`ErrorDocument`] as its body. Only a success has an ETag, so that field is required.
#[derive(Deserialize)]
pub(super) struct CompletedUpload {
    #[serde(rename = "ETag")]
    _etag: String,
}

pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    quick_xml::de::from_str(str::from_utf8(bytes).ok()?.trim_start()).ok()
}

/// Decodes an object key from a listing whose `EncodingType` is `encoding`.
pub(super) fn decode_key(key: String, encoding: Option<&str>) -> String {
    match encoding {
        Some("url") => percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned(),
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_keeps_every_character_of_a_key() {
        let text = br#"<?xml version="1.0"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
            <Contents><Key>+a%2Bb//%0A%C3%BC/</Key><LastModified>t</LastModified><ETag>&quot;e&quot;</ETag><Size>3</Size></Contents>
            <IsTruncated>false</IsTruncated><EncodingType>url</EncodingType></ListBucketResult>"#;
        let Listing { mut contents, encoding_type, .. } = parse(text).unwrap();
        assert_eq!(decode_key(contents.remove(0).key, encoding_type.as_deref()), " a+b//\nü/");
    }

    #[test]
    fn other_documents_are_no_success() {
        let error = b"\n <?xml version=\"1.0\"?><Error><Code>InternalError</Code></Error>";
        assert_eq!(parse::<ErrorDocument>(error).unwrap().code, "InternalError");

        for text in [&error[..], b"<html><body>Sign in</body></html>", b""] {
            assert!(parse::<Listing>(text).is_none());
            assert!(parse::<CompletedUpload>(text).is_none());
        }
    }
}
