//! Describes the error responses of object stores.

use super::xml_texts;

const MESSAGE_CHARS_MAX: usize = 200;

/// Returns the code and the message of an error document, with advice if there is any. The other
/// elements are omitted, because they can echo the request's session token.
pub fn describe_store_error(xml: &str) -> Option<String> {
    let code: String = xml_texts(xml, "Code").next()?.chars().filter(char::is_ascii_alphanumeric).take(64).collect();
    let text = xml_texts(xml, "Message").next().unwrap_or_default();
    let message: String = text.chars().take_while(|it| !it.is_control()).take(MESSAGE_CHARS_MAX).collect();
    let advice = match &*code {
        "NoSuchBucket" | "ContainerNotFound" => "; create the bucket first",
        "AuthorizationHeaderMalformed" | "PermanentRedirect" => "; set bucket-region to the bucket's region",
        "RequestTimeTooSkewed" => "; correct this machine's clock",
        "AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AuthorizationFailure" => {
            "; check the credentials, and that they allow listing, reading, writing and deleting objects there"
        }
        _ => "",
    };
    Some(if message.is_empty() { code + advice } else { format!("{code} ({message}){advice}") })
}
