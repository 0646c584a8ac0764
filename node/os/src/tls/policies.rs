//! Handles the policy extensions of certificates. Companies often mark them as critical, and webpki rejects that,
//! because it does not know them.
//!
//! So webpki gets such a certificate with these extensions marked as not critical, and this module checks them.
//! Signatures are still verified against the original certificate.
//!
//! Policies follow section 6 of RFC 5280 with the changes of RFC 9618, as in Go. The member itself requires no policy.
//! So a chain needs a policy that is valid for all its certificates only if one of its CAs demands that.
use std::collections::{BTreeMap, BTreeSet};

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{ParsedExtension, X509Extension},
    prelude::FromDer,
};

/// The first bytes of the OIDs of standard extensions. One more byte follows.
const STANDARD: [u8; 2] = [0x55, 0x1d];
/// The last OID bytes of the policy extensions: `certificatePolicies`, `policyMappings`, `policyConstraints` and
/// `inhibitAnyPolicy`.
const ABOUT_POLICIES: [u8; 4] = [32, 33, 36, 54];
/// The last OID bytes of the extensions that webpki knows: key usage, alternative names, basic constraints, name
/// constraints, revocation lists, and extended key usage.
const KNOWN_TO_WEBPKI: [u8; 6] = [15, 17, 19, 30, 31, 37];

/// Returns whether a critical extension is neither known to webpki nor to this module.
pub fn has_unknown_critical_extension(certificate: &X509Certificate<'_>) -> bool {
    let is_known =
        |extension: &X509Extension<'_>| is_one_of(extension, &[&ABOUT_POLICIES[..], &KNOWN_TO_WEBPKI].concat());
    certificate.extensions().iter().any(|extension| extension.critical && !is_known(extension))
}

fn is_one_of(extension: &X509Extension<'_>, ids: &[u8]) -> bool {
    extension.oid.as_bytes().strip_prefix(&STANDARD).is_some_and(|rest| matches!(rest, [id] if ids.contains(id)))
}

/// Returns the certificate in a form that webpki accepts, with the critical flag of its policy extensions cleared.
pub fn readable<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    let original = certificate.as_ref();
    let Ok((_, parsed)) = X509Certificate::from_der(original) else { return CertificateDer::from(original) };
    let critical = parsed.extensions().iter().filter(|extension| extension.critical);
    let marks: Vec<_> = critical
        .filter(|extension| is_one_of(extension, &ABOUT_POLICIES))
        .filter_map(|extension| critical_mark(original, extension.value))
        .collect();
    if marks.is_empty() {
        return CertificateDer::from(original);
    }
    let mut changed = original.to_vec();
    marks.into_iter().for_each(|mark| changed[mark] = 0);
    CertificateDer::from(changed)
}

/// Returns the offset of an extension's `critical` flag in the DER bytes of `certificate`, or `None` if the flag is not
/// set. `value` is the extension's value, and must be a subslice of `certificate`.
fn critical_mark(certificate: &[u8], value: &[u8]) -> Option<usize> {
    let start = value.as_ptr() as usize - certificate.as_ptr() as usize;
    // The extension's value is a DER string, so a tag and a length lie between the critical flag and the value's bytes.
    let head = match value.len() {
        ..0x80 => 2,
        0x80..0x100 => 3,
        0x100..0x1_0000 => 4,
        _ => 5,
    };
    let mark = start.checked_sub(head + 1)?;
    certificate[..=mark].ends_with(&[1, 1, 0xff]).then_some(mark)
}

/// A signature algorithm for webpki that checks each signature against the original certificate, and not against the
/// changed copy that webpki was given.
#[derive(Debug)]
pub struct OfOriginals<'a> {
    pub algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub originals: &'a Originals,
}

/// One `[changed, original]` pair for each certificate that [`readable`] has changed. Both hold only the signed part of
/// the certificate (`tbsCertificate`).
#[derive(Debug)]
pub struct Originals(Vec<[Vec<u8>; 2]>);

impl Originals {
    pub fn of<'a>(certificates: impl Iterator<Item = (&'a CertificateDer<'a>, &'a CertificateDer<'a>)>) -> Originals {
        let signed = |certificate: &CertificateDer<'_>| {
            X509Certificate::from_der(certificate).map(|(_, parsed)| parsed.tbs_certificate.as_ref().to_vec()).ok()
        };
        let changed = certificates.filter(|(readable, original)| readable != original);
        Originals(changed.filter_map(|(readable, original)| Some([signed(readable)?, signed(original)?])).collect())
    }
}

impl SignatureVerificationAlgorithm for OfOriginals<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let changed = self.originals.0.iter().find(|[readable, _]| readable == message);
        let original = changed.map_or(message, |[_, original]| original);
        self.algorithm.verify_signature(public_key, original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// The encoded OID of a policy.
type Policy<'a> = &'a [u8];
/// The OID that stands for every policy.
const ANY: Policy<'static> = &[0x55, 0x1d, 0x20, 0];

/// The content of one certificate's policy extensions.
#[derive(Default)]
struct Statement<'a> {
    is_self_issued: bool,
    policies: BTreeSet<Policy<'a>>,
    /// The policy mappings, as `(issuer's policy, subject's policy)`. The second replaces the first further down the
    /// chain.
    mappings: Vec<(Policy<'a>, Policy<'a>)>,
    /// The number of further certificates after which a policy is required.
    needs_policy: Option<usize>,
    /// The number of further certificates after which policies can no longer be mapped.
    stops_mapping: Option<usize>,
    /// The number of further certificates after which `ANY` has no effect.
    stops_any: Option<usize>,
}

impl<'a> Statement<'a> {
    /// Reads what a certificate says about policies. Returns `None` if that cannot be parsed.
    fn of(certificate: &'a X509Certificate<'_>) -> Option<Statement<'a>> {
        let is_self_issued = certificate.subject().as_raw() == certificate.issuer().as_raw();
        let mut statement = Statement { is_self_issued, ..Statement::default() };
        for extension in certificate.extensions().iter().filter(|extension| is_one_of(extension, &ABOUT_POLICIES)) {
            match extension.parsed_extension() {
                ParsedExtension::CertificatePolicies(policies) => {
                    statement.policies.extend(policies.iter().map(|policy| policy.policy_id.as_bytes()));
                }
                ParsedExtension::PolicyMappings(all) => {
                    let pairs = all.mappings.iter();
                    let pairs =
                        pairs.map(|pair| (pair.issuer_domain_policy.as_bytes(), pair.subject_domain_policy.as_bytes()));
                    statement.mappings.extend(pairs);
                }
                ParsedExtension::PolicyConstraints(constraints) => {
                    statement.needs_policy = constraints.require_explicit_policy.map(|after| after as usize);
                    statement.stops_mapping = constraints.inhibit_policy_mapping.map(|after| after as usize);
                }
                ParsedExtension::InhibitAnyPolicy(inhibits) => statement.stops_any = Some(inhibits.skip_certs as usize),
                _ => return None,
            }
        }
        Some(statement)
    }
}

/// The policies that are valid for the part of a chain that was checked so far. Each maps to its equivalent policies in
/// the next certificate.
type Valid<'a> = BTreeMap<Policy<'a>, BTreeSet<Policy<'a>>>;

/// The state of policy validation partway through a chain. The counters have the same meaning as in [`Statement`].
struct Chain<'a> {
    /// The policies that still hold. `None` after a certificate without policies.
    valid: Option<Valid<'a>>,
    needs_policy: usize,
    stops_mapping: usize,
    stops_any: usize,
}

/// Returns whether a chain has the policies that its CAs demand. `chain` begins with the certificate that the trusted
/// CA issued, and ends with the leaf certificate.
pub fn are_satisfied(chain: &[X509Certificate<'_>]) -> bool {
    let never = chain.len() + 1;
    let valid = Some([(ANY, [ANY].into())].into());
    let mut state = Chain { valid, needs_policy: never, stops_mapping: never, stops_any: never };
    for (at, certificate) in chain.iter().enumerate() {
        let Some(statement) = Statement::of(certificate) else { return false };
        let is_last = at + 1 == chain.len();
        state.narrow(&statement, is_last);
        if is_last {
            let needs_policy = state.needs_policy <= 1 || statement.needs_policy == Some(0);
            return !needs_policy || state.valid.is_some_and(|valid| !valid.is_empty());
        }
        if !state.map(&statement) {
            return false;
        }
        state.count(&statement);
    }
    true
}

impl<'a> Chain<'a> {
    /// Narrows the set of valid policies to those that the certificate `next` also allows.
    fn narrow(&mut self, next: &Statement<'a>, is_last: bool) {
        let before = self.valid.take().filter(|_| !next.policies.is_empty());
        let Some(before) = before else { return };
        let is_expected =
            |policy: Policy<'_>| before.contains_key(ANY) || before.values().any(|expected| expected.contains(policy));
        let named = next.policies.iter().filter(|policy| **policy != ANY && is_expected(policy));
        let mut valid: Valid<'a> = named.map(|policy| (*policy, [*policy].into())).collect();
        if next.policies.contains(ANY) && (self.stops_any > 0 || !is_last && next.is_self_issued) {
            for policy in before.values().flatten() {
                valid.entry(policy).or_insert_with(|| [*policy].into());
            }
        }
        self.valid = Some(valid);
    }

    /// Applies a certificate's policy mappings, which affect the certificates after it in the chain. Returns false if a
    /// mapping is invalid because it maps to or from `ANY`.
    fn map(&mut self, certificate: &Statement<'a>) -> bool {
        let Some(valid) = &mut self.valid else { return true };
        if self.stops_mapping == 0 {
            certificate.mappings.iter().for_each(|(policy, _)| drop(valid.remove(policy)));
            return true;
        }
        let mut names = Valid::new();
        for (policy, name) in &certificate.mappings {
            if [*policy, *name].contains(&ANY) {
                return false;
            }
            names.entry(policy).or_default().insert(name);
        }
        let has_any = valid.contains_key(ANY);
        names.retain(|policy, _| has_any || valid.contains_key(policy));
        valid.extend(names);
        true
    }

    fn count(&mut self, certificate: &Statement<'_>) {
        for (left, after) in [
            (&mut self.needs_policy, certificate.needs_policy),
            (&mut self.stops_mapping, certificate.stops_mapping),
            (&mut self.stops_any, certificate.stops_any),
        ] {
            *left = left.saturating_sub(usize::from(!certificate.is_self_issued)).min(after.unwrap_or(usize::MAX));
        }
    }
}
