//! The examples of the RFCs, and the mistakes that verifiers are known for.

use rcgen::SigningKey as _;
use ring::rand::SystemRandom;
use ring::signature;
use ring::signature::EcdsaKeyPair;

use super::*;

const SECRET: &[u8] = b"thirty-two bytes of secret, or more";
const NOW_MS: u64 = 1_000_000;

fn auth(algorithms: &[Algorithm]) -> Auth {
    Auth {
        algorithms: algorithms.to_vec(),
        ..Auth::default()
    }
}

fn token(header: Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = [&header, claims]
        .map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()))
        .join(".");
    format!(
        "{signed}.{}",
        BASE64URL_NOPAD.encode(&sign(signed.as_bytes()))
    )
}

fn mac(secret: &[u8]) -> impl Fn(&[u8]) -> Vec<u8> {
    |signed| {
        ring::hmac::sign(&key::hmac_key(Algorithm::HS256, secret).unwrap(), signed)
            .as_ref()
            .to_vec()
    }
}

/// RFC 7515, appendices A.1 to A.3 and A.5; the first and the last are those of RFC 7519, sections 3.1 and 6.1.
#[test]
fn the_examples_of_the_rfcs_were_good_in_2011() {
    let payload = "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
    let secret =
        "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow";
    let modulus = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-\
        pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665\
        xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ";
    let by_rsa = "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t\
        1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwu\
        sC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
    let by_curve =
        "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
    let (x, y) = (
        "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
        "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
    );
    let set = json!({ "keys": [
        { "kty": "RSA", "n": modulus, "e": "AQAB" },
        { "kty": "EC", "crv": "P-256", "x": x, "y": y },
        { "kty": "RSA", "n": modulus, "e": "AQAB", "use": "enc" },
        { "kty": "oct", "k": secret },
    ]});
    let mut keys = Key::parse_jwks(set.to_string().as_bytes());
    assert_eq!(keys.len(), 2);
    keys.push(Key::from_secret(decode(secret).unwrap()));
    let auth = Auth {
        username_claim: "iss".to_owned(),
        ..auth(&Algorithm::DEFAULTS)
    };
    let at = |token: &str, seconds: u64| verify(token, &keys, &auth, seconds * 1_000);
    for (header, signature) in [
        (
            "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9",
            "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
        ),
        ("eyJhbGciOiJSUzI1NiJ9", by_rsa),
        ("eyJhbGciOiJFUzI1NiJ9", by_curve),
    ] {
        let token = format!("{header}.{payload}.{signature}");
        assert_eq!(at(&token, 1_300_819_389).unwrap().user.as_str(), "joe");
        assert_eq!(at(&token, 1_300_819_390), Err(TokenError::Expired));
        assert_eq!(
            at(&token.replace("Jqb2Ui", "Jqb24i"), 0),
            Err(TokenError::Signature)
        );
        assert_eq!(
            at(&format!("{header}.{payload}."), 0),
            Err(TokenError::Signature)
        );
    }
    assert_eq!(
        at(&format!("eyJhbGciOiJub25lIn0.{payload}."), 0),
        Err(TokenError::Algorithm)
    );
}

#[test]
fn claims_are_held_against_the_configuration() {
    let auth = Auth {
        issuer: json!("id").try_into().ok(),
        audience: json!("accord").try_into().ok(),
        ..auth(&[Algorithm::HS256])
    };
    let misspelt = json!([{ "server": "*", "chanel": "x", "allow": ["read"] }]);
    for (name, value, error) in [
        ("aud", json!(["other", "accord"]), None),
        ("nbf", json!(1_009.5), None),
        ("exp", json!(1e300), None),
        ("aud", json!("accordion"), Some(TokenError::Audience)),
        ("aud", Value::Null, Some(TokenError::Audience)),
        ("iss", json!("id/"), Some(TokenError::Issuer)),
        ("iss", Value::Null, Some(TokenError::Issuer)),
        ("exp", json!(-1), Some(TokenError::Expired)),
        ("exp", json!("2000"), Some(TokenError::Malformed)),
        ("exp", Value::Null, Some(TokenError::MissingExpiry)),
        ("nbf", json!(1_011), Some(TokenError::NotYetValid)),
        ("sub", json!(""), Some(TokenError::Username)),
        ("accord", misspelt, Some(TokenError::Grants)),
        (
            "more",
            json!("x".repeat(TOKEN_BYTES_MAX)),
            Some(TokenError::TooLong),
        ),
    ] {
        let mut claims = json!({ "iss": "id", "aud": "accord", "sub": "ada", "exp": 2_000 });
        claims[name] = value;
        claims
            .as_object_mut()
            .unwrap()
            .retain(|_, value| !value.is_null());
        let token = sign(&claims, Algorithm::HS256, SECRET).unwrap();
        assert_eq!(
            verify(&token, &[Key::from_secret(SECRET.to_vec())], &auth, NOW_MS).err(),
            error,
            "{name}"
        );
    }
}

#[test]
fn a_distant_time_is_refused_with_its_cause() {
    const NOW_S: u64 = 1_800_000_000;
    let auth = Auth {
        token_lifetime_max_ms: Some(600_000),
        ..auth(&[Algorithm::HS256])
    };
    for (name, time, error) in [
        ("exp", NOW_S + 610, None),
        ("exp", NOW_S + 611, Some(TokenError::Lifetime)),
        ("exp", u64::MAX, Some(TokenError::Lifetime)),
        ("exp", NOW_S * 1_000, Some(TokenError::Milliseconds)),
        ("nbf", NOW_S * 1_000, Some(TokenError::Milliseconds)),
        ("iat", NOW_S * 1_000, Some(TokenError::Milliseconds)),
    ] {
        let mut claims = json!({ "sub": "ada", "exp": NOW_S + 1 });
        claims[name] = time.into();
        let result = claims::validate(claims.as_object().unwrap(), &auth, NOW_S * 1_000);
        assert_eq!(result.err(), error, "{claims}");
    }
}

#[test]
fn a_signer_may_keep_the_line_break_of_the_secret_file() {
    let (keys, auth) = (
        [Key::from_secret(SECRET.to_vec())],
        auth(&[Algorithm::HS256]),
    );
    for (end, is_valid) in [("\n", true), ("\r\n", true), ("x", false)] {
        let secret = [SECRET, end.as_bytes()].concat();
        let token = sign(
            &json!({ "sub": "ada", "exp": 2_000 }),
            Algorithm::HS256,
            &secret,
        );
        assert_eq!(
            verify(&token.unwrap(), &keys, &auth, NOW_MS).is_ok(),
            is_valid
        );
    }
}

#[test]
fn a_header_chooses_neither_algorithm_nor_key() {
    let claims = json!({ "sub": "ada", "exp": 2_000 });
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let pem = pair.public_key_pem();
    let mut keys = Key::parse_key_file(pem.as_bytes());
    keys.push(Key::from_secret(SECRET.to_vec()));
    let error = |token: String| verify(&token, &keys, &auth(&Algorithm::DEFAULTS), NOW_MS).err();
    assert_eq!(
        error(token(json!({ "alg": "EdDSA" }), &claims, |signed| pair
            .sign(signed)
            .unwrap())),
        None
    );
    for (header, secret, expected) in [
        (
            json!({ "alg": "HS256" }),
            pem.as_bytes(),
            TokenError::Signature,
        ),
        (
            json!({ "alg": "HS256" }),
            pair.public_key_raw(),
            TokenError::Signature,
        ),
        (
            json!({ "alg": "HS256", "kid": "../../dev/null" }),
            b"",
            TokenError::Signature,
        ),
        (
            json!({ "alg": "HS256", "jwk": { "kty": "oct", "k": "YQ" } }),
            b"a",
            TokenError::Signature,
        ),
        (
            json!({ "alg": "HS256", "crit": ["b64"] }),
            SECRET,
            TokenError::Critical,
        ),
        (json!({ "alg": "RS256" }), SECRET, TokenError::UnknownKey),
        (json!({ "alg": "HS512" }), SECRET, TokenError::Algorithm),
        (json!({ "alg": "nOnE" }), SECRET, TokenError::Algorithm),
        (json!(["HS256"]), SECRET, TokenError::Malformed),
    ] {
        assert_eq!(error(token(header, &claims, mac(secret))), Some(expected));
    }
}

#[test]
fn a_certificate_gives_its_key_and_a_private_key_none() {
    let made = rcgen::generate_simple_self_signed([]).unwrap();
    let (random, curve) = (
        SystemRandom::new(),
        &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
    );
    let pair = EcdsaKeyPair::from_pkcs8(curve, &made.signing_key.serialize_der(), &random).unwrap();
    let sign = |signed: &[u8]| pair.sign(&random, signed).unwrap().as_ref().to_vec();
    let token = token(
        json!({ "alg": "ES384" }),
        &json!({ "sub": "ada", "exp": 2_000 }),
        sign,
    );
    let keys = Key::parse_key_file(made.cert.pem().replace('\n', "\r\n").as_bytes());
    assert!(verify(&token, &keys, &auth(&[Algorithm::ES384]), NOW_MS).is_ok());
    assert!(Key::parse_key_file(made.signing_key.serialize_pem().as_bytes()).is_empty());
}

/// Verifies a token of `ada` with these further claims, under these keys of `[auth]`.
fn verify_with(keys: &str, more: Value) -> Result<Claims, TokenError> {
    let auth: Auth = toml::from_str(&format!("algorithms = ['HS256']\n{keys}")).unwrap();
    let mut claims = json!({ "sub": "ada", "exp": 2_000 });
    for (name, value) in more.as_object().unwrap() {
        claims[name] = value.clone();
    }
    let token = sign(&claims, Algorithm::HS256, SECRET).unwrap();
    verify(&token, &[Key::from_secret(SECRET.to_vec())], &auth, NOW_MS)
}

#[test]
fn any_listed_issuer_and_audience_is_accepted() {
    let keys = "issuer = ['a', 'b']\naudience = ['web', 'app']\naudience_claim = 'client_id'";
    for (claims, error) in [
        (json!({ "iss": "a", "client_id": "app" }), None),
        (json!({ "iss": "b", "client_id": ["x", "web"] }), None),
        (
            json!({ "iss": "c", "client_id": "web" }),
            Some(TokenError::Issuer),
        ),
        (
            json!({ "iss": ["a"], "client_id": "web" }),
            Some(TokenError::Issuer),
        ),
        (
            json!({ "iss": "a", "client_id": "x" }),
            Some(TokenError::Audience),
        ),
        (
            json!({ "iss": "a", "aud": "web" }),
            Some(TokenError::Audience),
        ),
    ] {
        assert_eq!(verify_with(keys, claims.clone()).err(), error, "{claims}");
    }
}

#[test]
fn every_required_claim_must_match() {
    let keys = "required_claims = { is_anonymous = false, org.id = ['a', 'b'], groups = 'chat' }";
    let good = json!({ "is_anonymous": false, "org": { "id": "b" }, "groups": ["x", "chat"] });
    assert!(verify_with(keys, good.clone()).is_ok());
    for (name, value) in [
        ("is_anonymous", json!(true)),
        ("is_anonymous", json!("false")),
        ("is_anonymous", Value::Null),
        ("org", json!({ "id": "c" })),
        ("org", json!("b")),
        ("groups", json!([])),
        ("groups", json!("chatty")),
    ] {
        let mut claims = good.clone();
        claims[name] = value;
        let error = verify_with(keys, claims.clone()).err();
        assert_eq!(error, Some(TokenError::RequiredClaim), "{claims}");
    }
}

#[test]
fn an_unverified_email_address_is_no_username() {
    for (name, flag, value, is_accepted) in [
        ("email", "email_verified", json!(true), true),
        ("email", "other", json!(false), true),
        ("email", "email_verified", json!(false), false),
        ("email", "email_verified", json!("false"), false),
        (
            "https://a.test/email",
            "email_verified",
            json!(false),
            false,
        ),
        (
            "https://a.test/email",
            "https://a.test/email_verified",
            json!(false),
            false,
        ),
        ("nickname", "email_verified", json!(false), true),
    ] {
        let claims = json!({ name: "ada@a.test", flag: value });
        assert_eq!(
            verify_with(&format!("username_claim = '{name}'"), claims).err(),
            (!is_accepted).then_some(TokenError::UnverifiedEmail),
            "{name} {flag}"
        );
    }
}

#[test]
fn claims_are_found_by_exact_name_and_then_by_path() {
    let rights = json!([{ "server": "*", "allow": ["read"] }]);
    let expected = verify_with("", json!({ "accord": rights })).unwrap().grants;
    assert_eq!(expected.len(), 1);
    for (name, claims) in [
        (
            "https://a.test/accord",
            json!({ "https://a.test/accord": rights }),
        ),
        (
            "https://a.test/app.accord",
            json!({ "https://a.test/app": { "accord": rights } }),
        ),
        ("a.b.c", json!({ "a": { "b": { "c": rights } } })),
        ("a.b", json!({ "a.b": rights, "a": { "b": [] } })),
        (
            "custom:accord",
            json!({ "custom:accord": rights.to_string() }),
        ),
    ] {
        let verified = verify_with(&format!("rights_claim = '{name}'"), claims);
        assert_eq!(verified.unwrap().grants, expected, "{name}");
    }
    let elsewhere = verify_with("rights_claim = 'a.b'", json!({ "accord": rights }));
    assert!(elsewhere.unwrap().grants.is_empty());
    let text = verify_with("", json!({ "accord": "manage" }));
    assert_eq!(text, Err(TokenError::Grants));
}

#[test]
fn a_display_name_is_cleaned_and_never_rejects_a_token() {
    let hundred = "é".repeat(100);
    for (name, expected) in [
        (json!(" \0 Ada\u{202e} L\u{7}.\n"), Some("Ada L.")),
        (json!(format!("  {hundred}x")), Some(hundred.as_str())),
        (json!(" \t\u{1b} "), None),
        (json!(7), None),
        (Value::Null, None),
    ] {
        let claims = json!({ "user": { "name": name } });
        let verified = verify_with("name_claim = 'user.name'", claims).unwrap();
        assert_eq!(verified.display_name.as_deref(), expected);
    }
    let unset = verify_with("", json!({ "name": "Ada" })).unwrap();
    assert_eq!(unset.display_name, None);
}
