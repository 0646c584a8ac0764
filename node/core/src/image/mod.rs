//! Images: the state of a replica and its inputs as bytes, for [flight recordings](crate::flight).
//!
//! A replica that is loaded from its image gives the same outputs as the original, apart from the secrets of tokens.
//! Equal states have equal images.
//!
//! An image has no names and no types: numbers are varints, a struct is its fields in order, a list begins with its
//! length. So each change of a field needs a new [`FORMAT`](crate::flight::FORMAT). A member never depends on a file in
//! this format.
//!
//! This module uses no other part of this crate.
mod mask;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use prost::encoding::decode_varint;

pub use self::mask::Mask;

/// The number of bytes that a [`Writer`] buffers before it flushes them to its sink.
const SPILL_BYTES: usize = 1 << 20;
/// The limit on how deeply `Box`es may be nested in an image. A replica's trees are balanced, so they never reach it.
const DEPTH_MAX: usize = 100;

pub trait Image: Sized {
    fn save(&self, out: &mut Writer<'_>);
    fn load(bytes: &mut Reader<'_>) -> Result<Self, ImageError>;

    /// Saves an `Option<Self>`. A type that has a spare value for `None` may write that value instead of a flag.
    fn save_optional(value: Option<&Self>, out: &mut Writer<'_>) {
        out.list(value.iter().len(), value);
    }

    fn load_optional(bytes: &mut Reader<'_>) -> Result<Option<Self>, ImageError> {
        if bytes.load()? { bytes.load().map(Some) } else { Ok(None) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImageError(pub &'static str);

/// A function that receives the bytes of an image, part by part.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]);

pub struct Writer<'a> {
    bytes: &'a mut Vec<u8>,
    mask: Option<&'a Mask>,
    sink: Option<Sink<'a>>,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `bytes`.
    pub fn new(bytes: &'a mut Vec<u8>, mask: Option<&'a Mask>) -> Writer<'a> {
        Writer { bytes, mask, sink: None }
    }

    /// Makes the writer flush its buffer to `sink` from time to time, so that a large image needs little memory. The
    /// bytes written after the last flush stay in the buffer.
    pub(crate) fn spilling(self, sink: Sink<'a>) -> Writer<'a> {
        Writer { sink: Some(sink), ..self }
    }

    pub fn mask(&self) -> Option<&Mask> {
        self.mask
    }

    pub fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.masked(bytes, |_, _| {});
    }

    /// Writes the value of a key, masked if there is a mask.
    pub fn value(&mut self, value: &[u8]) {
        self.masked(value, |mask, value| mask.into_iter().for_each(|mask| mask.value(value)));
    }

    /// Writes the data of a normal entry, with its secrets hidden.
    pub fn command(&mut self, data: &[u8]) {
        self.masked(data, mask::command);
    }

    fn masked(&mut self, bytes: &[u8], hide: impl FnOnce(Option<&Mask>, &mut [u8])) {
        self.number(bytes.len() as u64);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        hide(self.mask, &mut self.bytes[start..]);
        if let Some(sink) = self.sink.as_mut().filter(|_| self.bytes.len() >= SPILL_BYTES) {
            sink(self.bytes);
            self.bytes.clear();
        }
    }

    pub fn list<'i, T: Image + 'i>(&mut self, len: usize, items: impl IntoIterator<Item = &'i T>) {
        len.save(self);
        items.into_iter().for_each(|item| item.save(self));
    }
}

pub struct Reader<'a> {
    rest: &'a [u8],
    depth: usize,
    format: u64,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader::of_format(bytes, u64::MAX)
    }

    /// Creates a reader for an image that was written in the given format. Fields that later formats added are not
    /// read.
    pub(crate) fn of_format(bytes: &'a [u8], format: u64) -> Reader<'a> {
        Reader { rest: bytes, depth: 0, format }
    }

    /// Reads a field that was added in `format`. If the image has an earlier format, returns the default `before`
    /// instead.
    pub(crate) fn load_since<T: Image>(&mut self, format: u64, before: T) -> Result<T, ImageError> {
        if self.format < format { Ok(before) } else { self.load() }
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn load<T: Image>(&mut self) -> Result<T, ImageError> {
        T::load(self)
    }

    pub fn number(&mut self) -> Result<u64, ImageError> {
        decode_varint(&mut self.rest).map_err(|_| ImageError("a number is cut off"))
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], ImageError> {
        let len: usize = self.load()?;
        self.rest.split_off(..len).ok_or(ImageError("bytes are cut off"))
    }

    /// Reads a list. No memory is reserved in advance, so a damaged length cannot cause a large allocation.
    pub fn list<T: Image, L: FromIterator<T>>(&mut self) -> Result<L, ImageError> {
        (0..self.number()?).map(|_| self.load()).collect()
    }
}

/// Encodes `value` without a mask, so the image contains the values of all keys.
pub fn to_bytes(value: &impl Image) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.save(&mut Writer::new(&mut bytes, None));
    bytes
}

/// Implements [`Image`] for a struct from a list of its fields, or for an enum from a list of its variants with a
/// numeric tag for each. The code does not compile if a field is missing from the list.
///
/// `since 3 { field: value }` lists the fields that were added in format 3. `value` is what the field gets when an
/// older image is loaded.
#[macro_export]
macro_rules! image {
    (enum $name:ident { $($tag:literal => $variant:ident $(($($at:ident),*))? $({ $($field:ident),* })?),* $(,)? }) => {
        impl $crate::image::Image for $name {
            fn save(&self, out: &mut $crate::image::Writer<'_>) {
                match self {$(
                    $name::$variant $(($($at),*))? $({ $($field),* })? => {
                        out.number($tag);
                        $($($crate::image::Image::save($at, out);)*)?
                        $($($crate::image::Image::save($field, out);)*)?
                    }
                )*}
            }

            fn load(bytes: &mut $crate::image::Reader<'_>) -> ::std::result::Result<Self, $crate::image::ImageError> {
                match bytes.number()? {
                    $($tag => {
                        $($(let $at = bytes.load()?;)*)?
                        $($(let $field = bytes.load()?;)*)?
                        Ok($name::$variant $(($($at),*))? $({ $($field),* })?)
                    })*
                    _ => Err($crate::image::ImageError(concat!("an unknown kind of ", stringify!($name)))),
                }
            }
        }
    };
    ($name:ident { $($field:ident),* $(,)? } since $format:literal { $($later:ident: $before:expr),* $(,)? }) => {
        impl $crate::image::Image for $name {
            fn save(&self, out: &mut $crate::image::Writer<'_>) {
                let $name { $($field,)* $($later),* } = self;
                $($crate::image::Image::save($field, out);)*
                $($crate::image::Image::save($later, out);)*
            }

            fn load(bytes: &mut $crate::image::Reader<'_>) -> ::std::result::Result<Self, $crate::image::ImageError> {
                $(let $field = bytes.load()?;)*
                $(let $later = bytes.load_since($format, $before)?;)*
                Ok($name { $($field,)* $($later),* })
            }
        }
    };
    ($name:ident $(($($at:ident),*))? $({ $($field:ident),* $(,)? })?) => {
        impl $crate::image::Image for $name {
            fn save(&self, out: &mut $crate::image::Writer<'_>) {
                let $name $(($($at),*))? $({ $($field),* })? = self;
                $($($crate::image::Image::save($at, out);)*)?
                $($($crate::image::Image::save($field, out);)*)?
            }

            fn load(bytes: &mut $crate::image::Reader<'_>) -> ::std::result::Result<Self, $crate::image::ImageError> {
                $($(let $at = bytes.load()?;)*)?
                $($(let $field = bytes.load()?;)*)?
                Ok($name $(($($at),*))? $({ $($field),* })?)
            }
        }
    };
}

/// Implements [`Image`] from two closures, one that saves and one that loads. Use it for a type that cannot simply be
/// saved field by field.
macro_rules! image_by {
    ($(<$($generic:ident $(: $bound:ident)?),*>)? for $type:ty, |$value:pat_param, $out:ident| $save:expr, |$bytes:ident| $load:expr) => {
        impl$(<$($generic: $crate::image::Image $(+ $bound)?),*>)? $crate::image::Image for $type {
            fn save(&self, $out: &mut $crate::image::Writer<'_>) {
                let $value = self;
                $save
            }

            fn load($bytes: &mut $crate::image::Reader<'_>) -> ::std::result::Result<Self, $crate::image::ImageError> {
                $load
            }
        }
    };
}
pub(crate) use image_by;

fn narrow<T: TryFrom<N>, N>(number: N) -> Result<T, ImageError> {
    number.try_into().map_err(|_| ImageError("a number is too large"))
}

image_by!(for u64, |number, out| out.number(*number), |bytes| bytes.number());
image_by!(for i64, |number, out| out.number(*number as u64), |bytes| Ok(bytes.number()? as i64));
image_by!(for usize, |number, out| out.number(*number as u64), |bytes| narrow(bytes.number()?));
image_by!(for u32, |number, out| out.number((*number).into()), |bytes| narrow(bytes.number()?));
image_by!(for i32, |number, out| i64::from(*number).save(out), |bytes| narrow(bytes.load::<i64>()?));
image_by!(for u8, |number, out| out.number((*number).into()), |bytes| narrow(bytes.number()?));
image_by!(for bool, |flag, out| out.number((*flag).into()), |bytes| Ok(bytes.number()? != 0));
image_by!(for Bytes, |data, out| out.bytes(data), |bytes| bytes.bytes().map(Bytes::copy_from_slice));
image_by!(for Arc<[u8]>, |data, out| out.bytes(data), |bytes| bytes.bytes().map(Arc::from));
image_by!(for Arc<str>, |text, out| out.bytes(text.as_bytes()), |bytes| bytes.load::<String>().map(Arc::from));
// Leaking these strings is acceptable, because they are few and short.
image_by!(for &'static str, |text, out| out.bytes(text.as_bytes()), |bytes| Ok(bytes.load::<String>()?.leak()));
image_by!(for String, |text, out| out.bytes(text.as_bytes()), |bytes| {
    str::from_utf8(bytes.bytes()?).map(str::to_owned).map_err(|_| ImageError("a text is not UTF-8"))
});

image_by!(<T> for Vec<T>, |items, out| out.list(items.len(), items), |bytes| bytes.list());
image_by!(<T> for VecDeque<T>, |items, out| out.list(items.len(), items), |bytes| bytes.list());
image_by!(<T: Ord> for BTreeSet<T>, |items, out| out.list(items.len(), items), |bytes| bytes.list());
image_by!(<K: Ord, V> for BTreeMap<K, V>, |map, out| save_map(map.len(), map, out), |bytes| bytes.list::<(K, V), _>());
image_by!(<T> for Arc<T>, |value, out| T::save(value, out), |bytes| bytes.load().map(Arc::new));
image_by!(<T> for Option<T>, |value, out| T::save_optional(value.as_ref(), out), |bytes| T::load_optional(bytes));
image_by!(<T> for Box<T>, |value, out| T::save(value, out), |bytes| {
    bytes.depth += 1;
    let value = if bytes.depth > DEPTH_MAX { Err(ImageError("a tree is too deep")) } else { bytes.load() };
    bytes.depth -= 1;
    value.map(Box::new)
});
image_by!(<T> for [T; 2], |both, out| both.iter().for_each(|one| one.save(out)), |bytes| Ok([bytes.load()?, bytes.load()?]));

impl<A: Image, B: Image> Image for (A, B) {
    fn save(&self, out: &mut Writer<'_>) {
        self.0.save(out);
        self.1.save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Self, ImageError> {
        Ok((bytes.load()?, bytes.load()?))
    }
}

impl<T: Image, E: Image> Image for Result<T, E> {
    fn save(&self, out: &mut Writer<'_>) {
        self.is_ok().save(out);
        match self {
            Ok(value) => value.save(out),
            Err(error) => error.save(out),
        }
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Self, ImageError> {
        Ok(if bytes.load()? { Ok(bytes.load()?) } else { Err(bytes.load()?) })
    }
}

/// Saves a map as a list of pairs.
pub(crate) fn save_map<'a, K: Image + 'a, V: Image + 'a>(
    len: usize,
    pairs: impl IntoIterator<Item = (&'a K, &'a V)>,
    out: &mut Writer<'_>,
) {
    len.save(out);
    for (key, value) in pairs {
        key.save(out);
        value.save(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    struct Chain(Option<Box<Chain>>);

    image!(Chain(next));

    #[test]
    fn an_image_is_read_back_and_each_cut_is_noticed() {
        type Sample = (BTreeMap<i64, Option<String>>, Vec<Result<u64, (bool, i32)>>);
        let sample: Sample = ([(-1, None), (7, Some("é".into()))].into(), vec![Ok(u64::MAX), Err((true, -5))]);
        let bytes = to_bytes(&sample);
        assert_eq!(Reader::new(&bytes).load(), Ok(sample));
        assert!((0..bytes.len()).all(|len| Reader::new(&bytes[..len]).load::<Sample>().is_err()));
    }

    #[test]
    fn wrong_lengths_and_depths_are_errors() {
        assert!(Reader::new(&to_bytes(&u64::MAX)).load::<Vec<u64>>().is_err());
        assert_eq!(Reader::new(&[1; 100_000]).load::<Chain>(), Err(ImageError("a tree is too deep")));
    }

    #[test]
    fn a_large_image_is_passed_on_in_parts() {
        let values = vec![Bytes::from(vec![7; SPILL_BYTES / 3]); 10];
        let (mut rest, mut parts) = (Vec::new(), Vec::new());
        values.save(&mut Writer::new(&mut rest, None).spilling(&mut |part| parts.push(part.to_vec())));
        assert_eq!(parts.len(), 3);
        assert_eq!([parts.concat(), rest].concat(), to_bytes(&values));
    }
}
