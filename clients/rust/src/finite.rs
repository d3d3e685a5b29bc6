//! Rejects NaN and infinities in a value. JSON has neither, and serde_json silently writes `null` for them.

use serde::ser::{self, Error, Serialize, Serializer};

/// Wraps a value, and in turn each serializer and each part of the value.
pub(crate) struct Finite<T>(pub T);

impl<T: Serialize> Serialize for Finite<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Finite(serializer))
    }
}

fn check<E: Error>(number: f64) -> Result<(), E> {
    if number.is_finite() { Ok(()) } else { Err(E::custom(format!("it holds the number {number}"))) }
}

type Name = &'static str;

/// Methods whose arguments hold no float.
macro_rules! forward {
    ($($method:ident($($argument:ident: $type:ty),*))+) => {
        $(fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument),*)
        })+
    };
}

/// Methods whose last argument is a part of the value.
macro_rules! descend {
    ($receiver:ty => $output:ty; $($method:ident($($argument:ident: $type:ty),*))+) => {
        $(fn $method<T: Serialize + ?Sized>(self: $receiver, $($argument: $type,)* part: &T) -> Result<$output, S::Error> {
            self.0.$method($($argument,)* &Finite(part))
        })+
    };
}

/// Methods that begin a compound value.
macro_rules! begin {
    ($($kind:ident: $method:ident($($argument:ident: $type:ty),*))+) => {
        $(type $kind = Finite<S::$kind>;

        fn $method(self, $($argument: $type),*) -> Result<Self::$kind, S::Error> {
            self.0.$method($($argument),*).map(Finite)
        })+
    };
}

macro_rules! compound {
    ($($kind:ident { $($methods:tt)+ })+) => {
        $(impl<S: ser::$kind> ser::$kind for Finite<S> {
            type Ok = S::Ok;
            type Error = S::Error;
            descend! { &mut Self => (); $($methods)+ }
            forward! { end() }
        })+
    };
}

compound! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(name: Name) }
    SerializeStructVariant { serialize_field(name: Name) }
}

impl<S: Serializer> Serializer for Finite<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn serialize_f64(self, number: f64) -> Result<S::Ok, S::Error> {
        check(number).and_then(|()| self.0.serialize_f64(number))
    }

    fn serialize_f32(self, number: f32) -> Result<S::Ok, S::Error> {
        check(number.into()).and_then(|()| self.0.serialize_f32(number))
    }

    forward! {
        serialize_i8(n: i8) serialize_i16(n: i16) serialize_i32(n: i32) serialize_i64(n: i64) serialize_i128(n: i128)
        serialize_u8(n: u8) serialize_u16(n: u16) serialize_u32(n: u32) serialize_u64(n: u64) serialize_u128(n: u128)
        serialize_bool(truth: bool) serialize_char(letter: char) serialize_str(text: &str) serialize_bytes(bytes: &[u8])
        serialize_none() serialize_unit() serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    descend! {
        Self => S::Ok;
        serialize_some()
        serialize_newtype_struct(name: Name)
        serialize_newtype_variant(name: Name, index: u32, variant: Name)
    }

    begin! {
        SerializeSeq: serialize_seq(len: Option<usize>)
        SerializeTuple: serialize_tuple(len: usize)
        SerializeTupleStruct: serialize_tuple_struct(name: Name, len: usize)
        SerializeTupleVariant: serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
        SerializeMap: serialize_map(len: Option<usize>)
        SerializeStruct: serialize_struct(name: Name, len: usize)
        SerializeStructVariant: serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{Cause, Value};

    #[derive(serde::Serialize)]
    enum Reading {
        Sensor { samples: Vec<Option<f32>> },
    }

    #[test]
    fn a_number_that_json_lacks_is_rejected_at_any_depth() {
        let nested = |number| {
            let reading = Reading::Sensor { samples: vec![None, Some(number)] };
            Value::new(&BTreeMap::from([("a", (u128::MAX, Value::from_bytes("x"), reading))]))
        };
        assert!(nested(1.5).unwrap().as_json().contains("[null,1.5]"));
        for number in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            assert!(nested(number).unwrap_err().is(Cause::Invalid));
            assert!(Value::new(&f64::from(number)).unwrap_err().is(Cause::Invalid));
        }
    }
}
